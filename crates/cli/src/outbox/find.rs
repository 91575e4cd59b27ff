//! `brewctl outbox find`, which follows an event from its outbox row through Kafka to each consumer.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use operations::{
    Databases,
    actions::Kind,
    consumers::EventState,
    find::{DEFAULT_DEPTH, Event, Match, Search, find},
    shop::open_calls,
};
use telemetry::output::{line, note, printable};
use tokio::time::{Instant, sleep};

use super::{conflicts, selector::PipelineSelector};

const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
#[command(after_help = "Exits with 1 if nothing was found, or if a database or Kafka could not be read.")]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// An order id, aggregate id, outbox id or event id.
    id: String,
    /// Search this many of the newest rows of each outbox. A search by outbox id also finds older rows.
    #[arg(long, default_value_t = DEFAULT_DEPTH, value_parser = clap::value_parser!(u32).range(1..))]
    depth: u32,
    /// Fail unless this consumer applies the newest matching event of its topics within 30 seconds.
    #[arg(long, value_name = "CONSUMER")]
    applied_by: Option<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let databases = args.selector.all().await?;
    let kafka = args.selector.target().kafka_for(&databases)?;
    let deadline = Instant::now() + APPLY_TIMEOUT;
    let search = loop {
        let search = find(&databases, &kafka, &args.id, args.depth).await?;
        let is_done = args.applied_by.iter().all(|consumer| require_applied(&search, consumer).is_ok());
        if is_done || search.events.is_empty() || Instant::now() >= deadline {
            break search;
        }
        sleep(POLL_INTERVAL).await;
    };

    if args.json {
        line(serde_json::to_string_pretty(&search)?);
    } else {
        search.events.iter().for_each(show);
        show_open_calls(&databases, &args.id).await;
        note(format_args!("found {} event(s)", search.events.len()));
        // A consumer's offsets reveal it, and a new topic has none before its first record.
        let is_any_published = search.events.iter().any(|event| event.state == "published");
        if is_any_published && search.events.iter().all(|event| event.results.is_empty()) {
            note("no consumer is known; name a consumer's database with --inbox-url");
        }
        search.searched.iter().for_each(|range| note(format_args!("searched {range}")));
        search.problems.iter().for_each(|problem| note(format_args!("error: {problem}")));
        advise_on_conflicts(&search, &args.selector, &databases).await;
    }

    if let Some(consumer) = &args.applied_by {
        require_applied(&search, consumer)?;
        let unread = best_matches(&search).filter(|event| is_for_others(event, &search, consumer));
        for topic in BTreeSet::from_iter(unread.map(|event| &event.topic)) {
            note(printable(&format!(
                "{consumer} is not known to read {topic}, so that topic is not checked"
            )));
        }
    }
    let failed = search.events.is_empty() || !search.problems.is_empty();
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// An order can wait for the payment provider although all of its events are applied.
async fn show_open_calls(databases: &Databases, order: &str) {
    let Some(payments) = databases.select(Some("payment-service"), "").ok().filter(|_| databases.is_shop())
    else {
        return;
    };
    match open_calls(&payments, order).await {
        Ok(calls) => calls.iter().for_each(|call| line(printable(&format!("{:<10} {call}", "provider")))),
        Err(error) => note(format_args!("error: {}", telemetry::chain(&error))),
    }
}

async fn advise_on_conflicts(search: &Search, selector: &PipelineSelector, databases: &Databases) {
    let events = Vec::from_iter(search.events.iter().filter(|event| !event.conflicts.is_empty()));
    if events.is_empty() {
        return;
    }
    let writers = events.iter().filter_map(|event| {
        let database = databases.all().iter().find(|database| database.name == event.outbox)?;
        Some((event.cause.as_ref()?.consumer.as_str(), database))
    });
    conflicts::advise(&selector.advisor().await, writers);
}

/// The events of the key, if there are any. A row whose id happens to equal that key is then left out.
fn best_matches(search: &Search) -> impl Iterator<Item = &Event> {
    let best: Option<Match> = search.events.iter().map(|event| event.matched_by).min();
    search.events.iter().filter(move |event| Some(event.matched_by) == best)
}

/// Whether `event` has reached a topic that `consumer` is not known to read, as the consumer's own follow-ups do.
/// An unpublished event still counts, because its topic may be misspelt.
fn is_for_others(event: &Event, search: &Search, consumer: &str) -> bool {
    let of_topic = search.events.iter().filter(|other| other.topic == event.topic);
    let mut results = of_topic.flat_map(|other| &other.results);
    event.state == "published" && results.all(|result| result.consumer != consumer)
}

fn require_applied(search: &Search, consumer: &str) -> anyhow::Result<()> {
    ensure!(search.problems.is_empty(), "the event cannot be followed: {}", search.problems.join("; "));
    let events = Vec::from_iter(best_matches(search).filter(|event| !is_for_others(event, search, consumer)));
    let latest = events.last().copied().or_else(|| best_matches(search).last());
    let latest = latest.context("no event matches; check that the application writes to this schema")?;
    // A transaction that began earlier can have drawn a higher id.
    let same_outbox = events.into_iter().filter(|event| event.outbox == latest.outbox);
    let Event { state, topic, results, .. } =
        same_outbox.max_by_key(|event| event.outbox_id).unwrap_or(latest);

    // A consumer with an inbox for each tenant has the event in only one of them.
    let results = results.iter().filter(|result| result.consumer == consumer);
    let result = results.max_by_key(|result| result.state != EventState::NotApplied);
    if result.is_some_and(|result| result.state == EventState::Applied) {
        return Ok(());
    }

    ensure!(*state == "published", "the event has not reached the topic {topic}; run `brewctl doctor`");
    let result =
        result.with_context(|| format!("no consumer {consumer} is known to read the topic {topic}"))?;
    let reason = result.reason.as_deref().unwrap_or("check its topics, and run `inbox-receiver doctor`");
    anyhow::bail!("the event is {} at {consumer}: {}", result.state.label(), printable(reason))
}

fn show(event: &Event) {
    let field = |name: &str, value: &str| line(format_args!("{name:<10} {}", printable(value)));
    field("event", &format!("{} of {}, id {}", event.event_type, event.aggregate_id, event.event_id));
    field("match", event.matched_by.label());
    field(
        "row",
        &format!("{} in {}, {}, created {}", event.outbox_id, event.outbox, event.state, event.created_at),
    );
    if let Some(cause) = &event.cause {
        field("cause", &format!("event {}, applied by {}", cause.id, cause.consumer));
    }
    event.conflicts.iter().for_each(|conflict| field("conflict", &conflict.describe()));
    event.waits_because.iter().for_each(|cause| field("waiting", cause));
    for (copy, position) in event.records.iter().enumerate() {
        field(if copy == 0 { "record" } else { "duplicate" }, position);
    }
    for result in &event.results {
        field("consumer", &format!("{}: {}", result.consumer, result.state.label()));
        result.applied_at().iter().for_each(|time| field("", &format!("at {time}")));
        result.reason.iter().for_each(|reason| field("", reason));
        if let Some(target) = result.target.as_ref().filter(|target| target.kind == Kind::WaitingEvent) {
            field("", &format!("its id for `brewctl inbox` is {}", target.id));
        }
    }
    event.trace_id.iter().for_each(|id| field("trace", id));
    field(if event.payload_kind == "json" { "payload" } else { event.payload_kind }, &event.payload);
    line("");
}
