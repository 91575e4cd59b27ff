//! Finds the events that a consumer with its own Kafka client has passed without applying them.

use inbox::{
    Session,
    watches::{self, Watch},
};
use messaging::{KafkaOptions, Offsets, group::Group};

use super::{Consumer, MAX_LISTED_FAILURES, Obstacle};
use crate::{
    Pool, Result,
    dead_letters::Subscription,
    verify::{Matching, compare_inbox, describe_events},
    watch::cursors,
};

/// The number of each partition's newest records that are compared with the inbox of an unwatched consumer.
const UNWATCHED_RECORDS: i64 = 10_000;

pub(super) struct Skips<'a> {
    pub(super) pool: &'a mut Pool,
    pub(super) kafka: &'a KafkaOptions,
    pub(super) reader: &'a Group,
    pub(super) consumer: &'a Consumer<'a>,
    /// The consumer has passed these offsets.
    pub(super) ends: &'a Offsets,
}

impl Skips<'_> {
    /// An event that the console has not reported yet may still commit, so it needs no operator.
    pub(super) async fn in_watched_topics(mut self, watch: &Watch) -> Result<Vec<Obstacle>> {
        let Consumer { database, name, options, .. } = self.consumer;
        let client = self.pool.take(database).await?;
        let session = Session::new(&client, name);
        // The console stores a missing event or a gap no later than it moves the cursor, so this order misses none.
        let cursors = cursors::offsets(session).await?;
        let reported = watches::missing_events(session).await?;
        let gaps = watches::find(session).await?.map(|watch| watch.gaps).unwrap_or_default();
        self.pool.give_back(database, client);

        let mut obstacles = Vec::new();
        for event in describe_events(reported.iter(), MAX_LISTED_FAILURES) {
            let text = format!("{name}: has skipped {event}; see `brewctl dlq list{options}`");
            obstacles.push(Obstacle::lasting(text));
        }
        obstacles.extend(gaps.iter().map(|gap| Obstacle::of_gap(self.consumer, gap)));

        let from = cursors.zip(&self.reader.starts(&watch.registration.topics).await?, i64::max);
        for topic in &watch.registration.topics {
            for event in self.describe(topic, &Matching::of(&watch.registration), &from).await? {
                obstacles.push(Obstacle::passing(format!("{name}: has skipped {event}")));
            }
            if has_any(topic, &cursors, &from) {
                let text = format!("{name}: Kafka has deleted unchecked records of {topic}");
                obstacles.push(Obstacle::passing(text));
            }
        }
        Ok(obstacles)
    }

    /// Returns warnings.
    pub(super) async fn in_unwatched_topics(mut self) -> Result<Vec<String>> {
        let Consumer { name, watch, topics, .. } = self.consumer;
        let is_watched =
            |topic| watch.as_ref().is_some_and(|watch| watch.registration.topics.contains(topic));
        let starts = self.reader.starts(topics).await?;
        let from = starts.zip(self.ends, |start, end| start.max(end - UNWATCHED_RECORDS));

        let mut warnings = Vec::new();
        for topic in topics.iter().filter(|topic| !is_watched(topic)) {
            for event in self.describe(topic, &Matching::default(), &from).await? {
                warnings.push(format!("{name}: not in its inbox: {event}"));
            }
            if has_any(topic, &starts, &from) {
                warnings
                    .push(format!("{name}: only the newest records of {topic} were compared with its inbox"));
            }
        }
        Ok(warnings)
    }

    /// Describes the records from `from` on that the inbox lacks.
    async fn describe(&mut self, topic: &str, matching: &Matching, from: &Offsets) -> Result<Vec<String>> {
        let Consumer { database, name, .. } = self.consumer;
        let subscription = Subscription::new(database, topic, name);
        let client = self.pool.take(database).await?;
        let found = compare_inbox(&client, self.kafka, &subscription, matching, from, self.ends).await?;
        self.pool.give_back(database, client);

        let without_id: usize = found.unexplained_without_id.values().sum();
        let mut lines =
            describe_events(found.missing.values().map(|missing| &missing.event), MAX_LISTED_FAILURES);
        lines.extend((without_id > 0).then(|| format!("{without_id} record(s) without a known id")));
        Ok(lines)
    }
}

/// Whether any offset of `topic` lies between `from` and `to`.
fn has_any(topic: &str, from: &Offsets, to: &Offsets) -> bool {
    to.iter().any(|(name, partition, end)| name == topic && from.get(name, partition) < end)
}
