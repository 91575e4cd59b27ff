//! `brewctl inbox verify`, which compares a consumer group's offsets with its inbox.

use std::{
    collections::BTreeMap,
    process::ExitCode,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use cli_common::output::{line, printable};
use messaging::{Group, admin};
use operations::{
    Databases, Pool,
    dead_letters::{Subscription, TIMEOUT, consumed_topics},
    internal::{ID_HEADERS, compare_inbox, consumer_statuses, find_gaps},
    timestamp,
};

use crate::selector::Selector;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    databases: Selector,
    /// The consumer's name in the inbox.
    #[arg(long)]
    of: String,
    /// The Kafka consumer group, if it has another name.
    #[arg(long)]
    group: Option<String>,
    /// Only records from this time on: 2026-03-01T12:00:00Z, or an age. The inbox must not have pruned their ids.
    #[arg(long, value_parser = timestamp::parse, default_value = "14d")]
    since: SystemTime,
    /// The header with the event's id, if it is not event-id, ce_id or id.
    #[arg(long, value_name = "NAME")]
    id_header: Option<String>,
    /// An event type that the consumer skips without calling inbox_accept. Can be repeated.
    #[arg(long, value_name = "TYPE")]
    ignore_type: Vec<String>,
    /// Move the group's offsets back to the first missing events. Stop the consumer first.
    #[arg(long)]
    rewind: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let database = args.databases.inbox(Some(&args.of)).await?;
    let kafka = args.databases.target.kafka_for(&Databases::Own(vec![database.clone()]))?;
    let client = database.open().await?;
    let name = args.group.as_ref().unwrap_or(&args.of);
    let all_topics = Vec::from_iter(admin::topics(&kafka, TIMEOUT).await?.into_keys());
    let mut topics = consumed_topics(&kafka, name, &all_topics).await?;
    // The group keeps its offsets in a topic that a receiver has retired.
    let status = consumer_statuses(&mut Pool::default(), &database).await?.remove(&args.of);
    if let Some(receiver) = status.filter(|status| status.is_registered && *name == args.of) {
        for topic in topics.extract_if(.., |topic| !receiver.topics.contains(topic)) {
            line(format_args!("{topic}: not checked, because no receiver has registered it"));
        }
    }
    let group = Group::new(&kafka, name)?;

    let gaps = find_gaps(&client, &args.of, &group, name, &topics).await?;
    let mut exit_code = ExitCode::SUCCESS;
    if !gaps.is_empty() {
        gaps.iter().for_each(|gap| line(printable(&format!("gap in {gap}"))));
        line(
            "Republish the lost events. Once the consumer has recorded a gap, `brewctl inbox accept-gap` clears it.",
        );
        exit_code = ExitCode::FAILURE;
    }

    ensure!(!topics.is_empty(), "the group {name} has committed no offsets; check --of and --group");
    let committed = group.committed(&topics).await?;
    let from = group.at_time(&topics, args.since.duration_since(UNIX_EPOCH)?.as_millis() as i64).await?;

    let id_headers = args.id_header.map_or(ID_HEADERS.to_vec(), |name| vec![&*name.leak()]);
    let mut missing = BTreeMap::new();
    for topic in topics {
        let subscription = Subscription { database: database.clone(), topic, consumer: args.of.clone() };
        let mut found =
            compare_inbox(&client, &kafka, &subscription, &id_headers, &from, &committed.offsets).await?;
        ensure!(
            !found.lacks_ids(),
            "the records of {} have no known id; pass --id-header",
            subscription.topic
        );
        found.missing.retain(|_, event_type| !args.ignore_type.contains(event_type));
        line(format_args!(
            "{}: {} applied, {} missing",
            subscription.topic,
            found.applied,
            found.missing.len()
        ));
        let mut counts = BTreeMap::<&str, usize>::new();
        found.missing.values().for_each(|event_type| *counts.entry(event_type).or_default() += 1);
        counts
            .iter()
            .for_each(|(event_type, count)| line(printable(&format!("  {count} of the type {event_type}"))));
        if found.waiting > 0 {
            line(format_args!("  {} waiting; see `brewctl inbox status`", found.waiting));
        }
        if found.without_id > 0 {
            line(format_args!(
                "warning: {} record(s) have no known id and were not checked; see --id-header",
                found.without_id
            ));
        }
        missing.append(&mut found.missing);
    }
    if missing.is_empty() {
        return Ok(exit_code);
    }
    if !args.rewind {
        line("\nTo apply the missing events, stop the consumer, and run this command again with --rewind.");
        line(
            "An event whose id was pruned would be applied twice, so keep --since within the inbox's retention.",
        );
        return Ok(ExitCode::FAILURE);
    }
    // The last offset for a partition replaces the earlier ones.
    let firsts = missing.keys().rev().map(|place| (place.topic.as_str(), place.partition, place.offset));
    let rewound = group.commit(committed.offsets.iter().chain(firsts).collect(), committed.metadata).await;
    rewound.context("stop every member of the group, and wait for its session timeout")?;
    line(format_args!("rewound {name}; start the consumer"));
    Ok(exit_code)
}
