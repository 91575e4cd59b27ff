//! `brewctl inbox verify`, which compares a consumer group's offsets with its inbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use events::Place;
use inbox::{
    Session,
    gaps::merge_gaps,
    watches::{self, Watch},
};
use messaging::{KafkaOptions, admin, group::Group};
use operations::{
    Database, Pool,
    consumers::{consumer_statuses, open_migrated},
    dead_letters::{Subscription, consumed_topics},
    ranges::{TIMEOUT, covering},
    timestamp,
    verify::{Comparison, Matching, Missing, compare_inbox, describe_events, find_gaps, take_unjudged},
    watch::events_with_letters,
};
use telemetry::output::{line, printable};

use crate::{
    offer::offer,
    selection::{Selector, announce_change},
};

const DEFAULT_AGE: Duration = Duration::from_hours(14 * 24);
const LISTED_EVENTS: usize = 100;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    databases: Selector,
    /// The consumer's name in the inbox.
    #[arg(long)]
    of: String,
    /// The Kafka consumer group, if it has another name. A watched consumer needs none of these options.
    #[arg(long)]
    group: Option<String>,
    /// Judge every record from this time on: 2026-03-01T12:00:00Z, or an age. The consumer must have used the inbox
    /// since then, and kept the ids. The default is 14 days, without the records from before the inbox.
    #[arg(long, value_parser = timestamp::parse)]
    since: Option<SystemTime>,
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

impl Args {
    /// The options take precedence over the registration.
    fn matching(&self, watch: Option<&Watch>) -> Matching {
        let mut matching = watch.map(|watch| Matching::of(&watch.registration)).unwrap_or_default();
        if let Some(name) = &self.id_header {
            matching.id_headers = vec![name.clone()];
        }
        matching.ignored_types.extend(self.ignore_type.iter().cloned());
        matching
    }

    async fn consumed_topics(
        &self,
        database: &Database,
        kafka: &KafkaOptions,
        group: &str,
    ) -> anyhow::Result<Vec<String>> {
        let all_topics = Vec::from_iter(admin::topics(kafka, TIMEOUT).await?.into_keys());
        let mut topics = consumed_topics(kafka, group, &all_topics).await?;

        // The group keeps its offsets in a topic that a receiver has retired.
        let status = consumer_statuses(&mut Pool::default(), database).await?.remove(&self.of);
        if let Some(receiver) = status.filter(|status| status.is_registered && group == self.of) {
            for topic in topics.extract_if(.., |topic| !receiver.topics.contains(topic)) {
                line(format_args!("{topic}: not checked, because no receiver has registered it"));
            }
        }
        Ok(topics)
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let database = args.databases.inbox(Some(&args.of)).await?;
    let kafka = args.databases.target.kafka_of(&database)?;
    let client = open_migrated(&database).await?;
    let session = Session::new(&client, &args.of);
    let watch = watches::find(session).await?;
    let name =
        args.group.as_ref().or(watch.as_ref().map(|watch| &watch.registration.group)).unwrap_or(&args.of);
    let group = Group::new(&kafka, name)?;
    let mut topics = args.consumed_topics(&database, &kafka, name).await?;
    topics.extend(watch.iter().flat_map(|watch| watch.registration.topics.clone()));
    topics.retain(|topic| watch.iter().all(|watch| !watch.registration.ignored_topics.contains(topic)));
    topics.sort();
    topics.dedup();
    let options = args.databases.advisor().await.for_consumer(&args.of, &database);

    let mut gaps = find_gaps(&client, &args.of, &group, name, &topics).await?;
    gaps.extend(watch.iter().flat_map(|watch| watch.gaps.clone()));
    if !gaps.is_empty() {
        merge_gaps(&gaps).iter().for_each(|gap| line(printable(&format!("gap in {gap}"))));
        line("A gap is listed until `brewctl inbox accept-gap` clears it. Republish its events first.");
    }

    let committed = group.committed(&topics).await?;
    let has_offsets = committed.offsets.iter().any(|(_, _, offset)| offset > 0);
    ensure!(has_offsets, "the group {name} has committed no offsets; check --of and --group");
    let since = args.since.unwrap_or_else(|| SystemTime::now() - DEFAULT_AGE);
    let from = group.at_time(&topics, since.duration_since(UNIX_EPOCH)?.as_millis() as i64).await?;

    let matching = args.matching(watch.as_ref());
    let mut missing = BTreeMap::new();
    let mut has_unjudged = false;
    for topic in topics {
        let subscription = Subscription { database: database.clone(), topic, consumer: args.of.clone() };
        let topic = &subscription.topic;
        let mut found =
            compare_inbox(&client, &kafka, &subscription, &matching, &from, &committed.offsets).await?;
        ensure!(
            !found.lacks_ids(),
            "the records of {topic} have no known id; pass --id-header, or watch the consumer with --ignore-topic"
        );

        let mut unjudged = BTreeMap::new();
        if args.since.is_none() {
            unjudged = take_unjudged(session, &group, topic, watch.as_ref(), &mut found).await?;
        }
        show(topic, &found, &unjudged);
        has_unjudged |= !unjudged.is_empty();
        missing.append(&mut found.missing);
    }

    let mut has_older = false;
    if watch.is_some() {
        let mut older = watches::missing_events(session).await?;
        older.retain(|event| !missing.contains_key(&event.place));
        for event in describe_events(older.iter(), LISTED_EVENTS) {
            line(printable(&format!("missing, but not among the compared records: {event}")));
            has_older = true;
        }
    }
    if has_unjudged {
        line(
            "\nAn event that is not judged may have been applied before the consumer used the inbox, or its id pruned.",
        );
        line(
            "Pass --since with a time from which the inbox is complete, or register with `brewctl inbox watch`.",
        );
    }

    let mut is_clean = gaps.is_empty() && !has_unjudged && !has_older;
    if args.rewind && !missing.is_empty() {
        announce_change(&database.url);
        let firsts = covering(missing.keys()).start;
        let rewound =
            group.commit(committed.offsets.iter().chain(firsts.iter()).collect(), committed.metadata).await;
        rewound.context("stop every member of the group, and wait for its session timeout")?;
        line(format_args!("rewound {name}; start the consumer"));
    } else if !missing.is_empty() {
        let mut with_letters = BTreeSet::new();
        if let Some(watch) = &watch {
            with_letters = events_with_letters(session, &database, &kafka, &watch.registration).await?;
        }
        let redrivable = missing.values().filter(|one| with_letters.contains(&one.event.id)).count();

        line("");
        if redrivable > 0 {
            let purpose =
                format!("list and redrive the {redrivable} with a dead letter, once the consumer is fixed");
            offer(&purpose, &format!("brewctl dlq list{options}"));
        }
        line("To apply all missing events, stop the consumer, and run this command again with --rewind.");
        line("They then take effect after their keys' newer events.");
        is_clean = false;
    }
    Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(topic: &str, found: &Comparison, unjudged: &BTreeMap<Place, Missing>) {
    let list = |events: &BTreeMap<Place, Missing>| {
        for event in describe_events(events.values().map(|one| &one.event), LISTED_EVENTS) {
            line(printable(&format!("    {event}")));
        }
    };
    line(format_args!("{topic}: {} applied, {} missing", found.applied, found.missing.len()));

    let mut counts = BTreeMap::<&str, usize>::new();
    found.missing.values().for_each(|missing| *counts.entry(&missing.event_type).or_default() += 1);
    counts
        .iter()
        .for_each(|(event_type, count)| line(printable(&format!("  {count} of the type {event_type}"))));
    list(&found.missing);

    if !unjudged.is_empty() {
        line(format_args!("  {} not judged", unjudged.len()));
        list(unjudged);
    }
    if found.waiting > 0 {
        line(format_args!("  {} waiting; see `brewctl inbox status`", found.waiting));
    }
    if found.without_id > 0 {
        let count = found.without_id;
        line(format_args!(
            "warning: {count} record(s) have no known id and were not checked; see --id-header"
        ));
    }
}
