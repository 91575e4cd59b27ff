//! Redrives, discards and renews the dead letters of one subscription.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, SystemTime},
};

use events::{EventId, Place};
use inbox::{
    Action,
    internal::{Session, escape_text, original_offset, watches},
};
use messaging::{
    DeadLetter, KafkaOptions, Offsets, RangeReader,
    internal::{Omissions, Redrive, redrive_to, renew},
};
use outbox::Decider;
use tokio_postgres::Client;

use super::{
    Subscription, TIMEOUT, envelope,
    expiry::{self, Positions},
    index::{self, Entry, Healed, Index, Position, batches, whole_topic},
    position,
    waiting_rows::{self, Original},
};
use crate::{
    Error, Result,
    actions::{self, Kind, Outcome, Target, outcome},
    compaction,
    consumers::{decide, is_receiver},
    error::Context,
    failures, ranges, shop,
    spool::hash,
    verify::inbox::{NumberedIds, oldest_id_time},
};

/// The author of the marks that no operator has asked for.
const MARKER: Decider<'static> = Decider { who: "brew", why: "the dead letter may expire" };

/// The dead letters of one subscription that have not been redriven or discarded.
pub struct Queue {
    /// The dead letter topic.
    pub topic: String,
    /// The consumer that failed to apply the records.
    pub consumer: String,
    /// The dead letters, in the order of their original records.
    pub letters: Vec<DeadLetter>,
    /// The aggregates that are blocked by dead letters, each with its number of dead letters.
    pub waiting: BTreeMap<String, i64>,
    /// Whether the consumer is a receiver that keeps waiting events in its database.
    pub is_receiver: bool,
    /// The number of records in the topic that lack the headers of a dead letter.
    pub ignored_records: usize,
    /// The database with the consumer's inbox.
    pub database: crate::Database,
    /// The dead letters that are neither in `letters` nor selected.
    pub(crate) unread: Vec<Entry>,
    /// More about the dead letters that were last loaded, by their positions.
    loaded: HashMap<Place, Loaded>,
    pub(crate) event_topic: String,
    /// What [`Self::mark_resolved`] has yet to store.
    unmarked: Option<Unmarked>,
    kafka: KafkaOptions,
    client: Client,
}

struct Loaded {
    omissions: Omissions,
    attempts: u32,
}

/// Every record before `ends` was resolved when the topic was read, apart from those in `unresolved`.
struct Unmarked {
    ends: Offsets,
    unresolved: Positions,
    late_copies: Vec<Healed>,
}

impl Queue {
    /// Reads every unresolved dead letter into memory.
    pub async fn read(subscription: &Subscription, kafka: &KafkaOptions) -> Result<Self> {
        let mut queue = Self::open(subscription, kafka).await?;
        let all = queue.select(|_| true);
        queue.letters = queue.load(&all).await?;
        Ok(queue)
    }

    /// Finds the dead letters, but leaves `letters` empty. Use [`Self::select`], and [`Self::load`] for each batch.
    pub async fn open(subscription: &Subscription, kafka: &KafkaOptions) -> Result<Self> {
        let client = subscription.database.open().await?;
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
            letters: Vec::new(),
            unread: unresolved,
            ignored_records: ignored,
            database: subscription.database.clone(),
            loaded: HashMap::new(),
            waiting: inbox::blocked_aggregates(&client, &consumer, &event_topic).await?.into_iter().collect(),
            is_receiver: is_receiver(Session::new(&client, &consumer)).await?,
            kafka: kafka.clone(),
            event_topic,
            unmarked,
            consumer,
            client,
        })
    }

    pub fn select(&mut self, mut is_selected: impl FnMut(&Entry) -> bool) -> Vec<Entry> {
        self.unread.extract_if(.., |entry| is_selected(entry)).collect()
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
        self.loaded.clear();
        while let Some(records) = reader.next_verbatim().await? {
            for record in records {
                let Some(&number) = wanted.get(&record.place()) else { continue };
                let loaded = Loaded { omissions: record.omissions, attempts: entries[number].attempts };
                self.loaded.insert(record.received.place(), loaded);
                letters[number] = DeadLetter::read(record.received);
            }
        }
        Ok(letters.into_iter().flatten().collect())
    }

    /// Looks up `key` in `waiting`. A key that the database's encoding cannot represent is stored there escaped.
    #[must_use]
    pub fn waiting_count(&self, key: &str) -> i64 {
        let escaped = || self.waiting.get(&escape_text(key)).filter(|_| !key.is_ascii());
        self.waiting.get(key).or_else(escaped).copied().unwrap_or_default()
    }

    /// Whether an earlier dead letter with the same key is not selected.
    pub(crate) fn has_unread_before(&self, letter: &DeadLetter) -> bool {
        let key = hash(&letter.received.key);
        self.unread
            .iter()
            .any(|Entry { identity, .. }| identity.key == key && identity.offset < letter.first_place.offset)
    }

    pub(crate) fn attempts(&self, letter: &DeadLetter) -> usize {
        self.loaded.get(&letter.received.place()).map_or(1, |loaded| loaded.attempts as usize)
    }

    /// Removes the selected dead letters from `self.letters` and returns them, for the caller to redrive or discard.
    pub fn take(&mut self, is_selected: impl Fn(&DeadLetter) -> bool) -> Vec<DeadLetter> {
        self.letters.extract_if(.., |letter| is_selected(letter)).collect()
    }

    /// Marks the records that were resolved without a decision when the topic was read, so that they can expire.
    async fn mark_resolved(&mut self) -> Result<()> {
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

    /// Leaves out a dead letter whose header names another topic, because it must not change that topic's events.
    fn originals<'a>(&self, letters: &'a [DeadLetter]) -> Vec<Original<'a>> {
        let original = |letter: &'a DeadLetter| {
            let loaded = self.loaded.get(&letter.received.place());
            Original { letter, omissions: loaded.map(|loaded| loaded.omissions.clone()).unwrap_or_default() }
        };
        letters.iter().filter(|letter| letter.origin.topic == self.event_topic).map(original).collect()
    }

    async fn holds_without_rows(&self) -> Result<BTreeSet<Position>> {
        waiting_rows::holds_without_rows(Session::new(&self.client, &self.consumer), &self.event_topic).await
    }

    /// The ids of the events whose dead letters were not taken.
    pub(crate) fn remaining_events(&self) -> BTreeSet<EventId> {
        // A receiver applies a blocked copy without another decision, so that copy must not keep a discarded event.
        let unread = self.unread.iter().filter(|entry| !(self.is_receiver && entry.is_blocked));
        let unread = unread.filter_map(|entry| entry.event);
        self.letters.iter().filter_map(envelope).map(|event| event.event_id).chain(unread).collect()
    }

}
