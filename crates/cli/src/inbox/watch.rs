//! `brewctl inbox watch`.

use std::{process::ExitCode, time::Duration};

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use events::header;
use inbox::watches::Registration;
use local_dev::arguments::topic_name;
use operations::watch::{EmptyInbox, register_watch};
use outbox::shell_word;
use telemetry::output::{line, note, printable};

use crate::{
    attribution::Attribution,
    selection::{Selector, announce_change},
};

const DEFAULT_DELAY: &str = "1m";
/// The inbox must still have the ids when their records are compared.
const MAX_DELAY: Duration = Duration::from_hours(6);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    databases: Selector,
    /// The consumer's name in the inbox.
    #[arg(long, value_parser = topic_name)]
    of: String,
    /// A topic that the consumer reads. Can be repeated.
    #[arg(long, required = true, value_parser = topic_name)]
    topic: Vec<String>,
    /// The Kafka consumer group, if it has another name.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// The header whose value the consumer passes to inbox_accept.
    #[arg(long, value_name = "NAME", default_value = header::EVENT_ID, value_parser = NonEmptyStringValueParser::new())]
    id_header: String,
    /// An event type that the consumer skips without calling inbox_accept. Can be repeated.
    #[arg(long, value_name = "TYPE")]
    ignore_type: Vec<String>,
    /// A topic that the group also reads, without the inbox. Can be repeated.
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    ignore_topic: Vec<String>,
    /// Register although the inbox has no id of the consumer yet, and its group has passed events.
    #[arg(long)]
    new_inbox: bool,
    /// How long after its offset commit an event may still take effect, from 1s to 6h.
    #[arg(long, default_value = DEFAULT_DELAY, value_parser = humantime::parse_duration)]
    delay: Duration,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(mut args: Args) -> anyhow::Result<ExitCode> {
    ensure!((Duration::from_secs(1)..=MAX_DELAY).contains(&args.delay), "--delay must be from 1s to 6h");
    ensure!(
        args.ignore_topic.iter().all(|topic| !args.topic.contains(topic)),
        "--topic and --ignore-topic name the same topic"
    );
    let database = args.databases.inbox(Some(&args.of)).await?;
    announce_change(&database.url);
    let kafka = args.databases.target.kafka_of(&database)?;

    args.topic.sort();
    args.topic.dedup();
    let registration = Registration {
        group: args.group.unwrap_or_else(|| args.of.clone()),
        consumer: args.of,
        topics: args.topic,
        id_header: args.id_header,
        ignored_types: args.ignore_type,
        ignored_topics: args.ignore_topic,
        delay: args.delay,
    };
    let empty_inbox = if args.new_inbox { EmptyInbox::Accept } else { EmptyInbox::Refuse };
    let warnings =
        register_watch(&database, &kafka, &registration, empty_inbox, args.attribution.decider()).await?;

    warnings.iter().for_each(|warning| note(format_args!("warning: {}", printable(warning))));
    line(format_args!(
        "{} is watched in {}. A running console checks each record {} after the group has passed it.",
        registration.consumer,
        printable(&database.name),
        humantime::format_duration(args.delay)
    ));
    Ok(ExitCode::SUCCESS)
}

/// Returns the options that repeat `registration`, apart from `--of`. An omitted one would return to its default.
pub(super) fn options_of(registration: &Registration) -> String {
    let Registration { consumer, group, topics, id_header, ignored_types, ignored_topics, delay } =
        registration;
    let delay = humantime::format_duration(*delay).to_string();

    let mut options = repeated("--topic", topics);
    options += &repeated("--ignore-topic", ignored_topics);
    options += &repeated("--ignore-type", ignored_types);
    options += &repeated("--group", Some(group).filter(|group| *group != consumer));
    options += &repeated("--id-header", Some(id_header).filter(|name| *name != header::EVENT_ID));
    options + &repeated("--delay", Some(&delay).filter(|delay| *delay != DEFAULT_DELAY))
}

pub(super) fn repeated<'a>(option: &str, values: impl IntoIterator<Item = &'a String>) -> String {
    values.into_iter().map(|value| format!(" {option} {}", shell_word(value))).collect()
}
