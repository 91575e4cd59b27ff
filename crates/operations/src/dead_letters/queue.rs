//! Selects the unresolved dead letters of one subscription, and loads them in batches.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use database::Decider;
use events::{EventId, Place};
use inbox::{Session, escape_text, holds::Rank};
use messaging::{KafkaOptions, Offsets, dead_letter::DeadLetter, reader::RangeReader};
use tokio_postgres::Client;

use super::{
    Subscription,
    expiry::{self, Positions},
    index::{self, Entry, Healed, Index, Position},
    waiting_rows,
};
use crate::{
    Database, Result,
    consumers::access::{is_receiver, open_inbox},
    ranges,
    spool::hash,
};

/// The author of the marks that no operator has asked for.
pub(super) const MARKER: Decider<'static> = Decider { who: "brew", why: "the dead letter may expire" };

/// The dead letters of one subscription that have not been redriven or discarded.
pub struct Queue {
    /// The dead letter topic.
    pub topic: String,
    /// The consumer that failed to apply the records.
    pub consumer: String,
    /// The aggregates that are blocked by dead letters, each with its number of dead letters.
    pub waiting: BTreeMap<String, i64>,
    /// Whether the consumer is a receiver that keeps waiting events in its database.
    pub is_receiver: bool,
    /// The number of records in the topic that lack the headers of a dead letter.
    pub ignored_records: usize,
    /// The database with the consumer's inbox.
    pub database: Database,
    /// The dead letters that are not selected, in the order of their original records.
    pub(crate) unselected: Vec<Entry>,
    /// The failed attempts of the dead letters that were last loaded, by their positions.
    attempts: HashMap<Place, u32>,
    pub(crate) event_topic: String,
    /// What [`Self::mark_resolved`] has yet to store.
    unmarked: Option<Unmarked>,
    pub(super) kafka: KafkaOptions,
    pub(super) client: Client,
}

/// Every record before `ends` was resolved when the topic was read, apart from those in `unresolved`.
struct Unmarked {
    ends: Offsets,
    unresolved: Positions,
    late_copies: Vec<Healed>,
}

impl Queue {
    /// Finds the dead letters. To read them, call [`Self::select`], and then [`Self::load`] for each batch.
    pub async fn open(subscription: &Subscription, kafka: &KafkaOptions) -> Result<Self> {
        let client = open_inbox(&subscription.database).await?;
        let Subscription { topic: event_topic, consumer, .. } = subscription.clone();
        let Index { unresolved, ignored, late_copies, ends_to_mark, .. } =
            index::read(&client, kafka, subscription).await?;
        let unmarked = ends_to_mark.map(|ends| Unmarked {
            ends,
            unresolved: unresolved.iter().map(|entry| (entry.partition, entry.offset)).collect(),
            late_copies,
        });
        Ok(Self {
            topic: subscription.dead_letter_topic(),
            unselected: unresolved,
            ignored_records: ignored,
            database: subscription.database.clone(),
            attempts: HashMap::new(),
            waiting: inbox::decisions::blocked_aggregates(&client, &consumer, &event_topic)
                .await?
                .into_iter()
                .collect(),
            is_receiver: is_receiver(Session::new(&client, &consumer)).await?,
            kafka: kafka.clone(),
            event_topic,
            unmarked,
            consumer,
            client,
        })
    }

    /// Returns the entries that match, and leaves them out of later selections.
    pub fn select(&mut self, mut is_selected: impl FnMut(&Entry) -> bool) -> Vec<Entry> {
        self.unselected.extract_if(.., |entry| is_selected(entry)).collect()
    }

    /// Reads the dead letters of `entries`, in that order. Omits the records that Kafka has deleted meanwhile.
    pub async fn load(&mut self, entries: &[Entry]) -> Result<Vec<DeadLetter>> {
        let topic = self.topic.as_str();
        let place = |entry: &Entry| Place {
            topic: topic.to_owned(),
            partition: entry.partition,
            offset: entry.offset,
        };
        let wanted: BTreeMap<Place, usize> = entries.iter().map(place).zip(0..).collect();
        let range = ranges::covering(wanted.keys());
        let mut reader = RangeReader::new(&self.kafka, topic, &range.start, &range.end);
        let mut letters = vec![None; entries.len()];
        self.attempts.clear();
        while let Some(records) = reader.next_batch().await? {
            for record in records {
                let Some(&number) = wanted.get(&record.place()) else { continue };
                self.attempts.insert(record.place(), entries[number].attempts);
                letters[number] = DeadLetter::read(record);
            }
        }
        Ok(letters.into_iter().flatten().collect())
    }

    /// The value of `key` in `waiting`. A key that the database's encoding cannot represent is stored there escaped.
    pub fn waiting_count(&self, key: &str) -> i64 {
        let escaped = || self.waiting.get(&escape_text(key)).filter(|_| !key.is_ascii());
        self.waiting.get(key).or_else(escaped).copied().unwrap_or_default()
    }

    /// Whether an earlier dead letter with the same key is not selected.
    pub(crate) fn has_unselected_before(&self, letter: &DeadLetter) -> bool {
        let key = hash(&letter.received.key);
        let rank = Rank::new(&letter.first_place, letter.received.partition_count());
        self.unselected
            .iter()
            .any(|Entry { identity, .. }| identity.key == key && identity.rank.precedes(rank))
    }

    pub(crate) fn attempts(&self, letter: &DeadLetter) -> usize {
        self.attempts.get(&letter.received.place()).map_or(1, |attempts| *attempts as usize)
    }

    /// Marks the records that were resolved without a decision when the topic was read, so that they can expire.
    pub(crate) async fn mark_resolved(&mut self) -> Result<()> {
        let Some(Unmarked { ends, unresolved, late_copies }) = self.unmarked.take() else { return Ok(()) };

        // Without a decision of its own, a late copy would be unresolved once its original has expired.
        for copy in &late_copies {
            copy.record(&self.client, &self.topic, Decider { why: "its original is resolved", ..MARKER })
                .await?;
        }

        // The starts are read again, because Kafka may have deleted records before the reader reached them.
        let starts = ranges::retained(&self.kafka, &self.topic).await?.start;
        let mut read = Vec::new();
        for (topic, partition, start) in starts.iter() {
            read.push((partition, start..ends.get(topic, partition)));
        }
        expiry::mark(&self.client, &self.topic, &read, &unresolved, MARKER).await
    }

    pub(super) async fn holds_without_rows(&self) -> Result<BTreeSet<Position>> {
        waiting_rows::holds_without_rows(Session::new(&self.client, &self.consumer), &self.event_topic).await
    }

    /// The ids of the events whose dead letters are not selected.
    pub(crate) fn remaining_events(&self) -> BTreeSet<EventId> {
        // A receiver applies a blocked copy without another decision, so that copy must not keep a discarded event.
        let remaining = self.unselected.iter().filter(|entry| !(self.is_receiver && entry.is_blocked));
        remaining.filter_map(|entry| entry.event).collect()
    }
}
