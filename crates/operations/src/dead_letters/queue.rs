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

/// The default of `inbox.longest_replay_ms`.
const LONGEST_REPLAY: Duration = Duration::from_secs(14 * 24 * 3600);

/// The author of the marks that no operator has asked for.
const MARKER: Decider<'static> = Decider { who: "brew", why: "the dead letter may expire" };

/// Selects dead letters by their keys.
type KeyFilter<'a> = &'a (dyn Fn(&Entry) -> bool + Sync);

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
    #[doc(hidden)]
    pub is_receiver: bool,
    /// The number of records in the topic that lack the headers of a dead letter.
    #[doc(hidden)]
    pub ignored_records: usize,
    /// The database with the consumer's inbox.
    #[doc(hidden)]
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
    #[doc(hidden)]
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

    #[doc(hidden)]
    pub fn select(&mut self, mut is_selected: impl FnMut(&Entry) -> bool) -> Vec<Entry> {
        self.unread.extract_if(.., |entry| is_selected(entry)).collect()
    }

    /// Reads the dead letters of `entries`, in that order. Omits the records that Kafka has deleted meanwhile.
    #[doc(hidden)]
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
    #[doc(hidden)]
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

    /// Returns why `entries` must not be redriven: their topic is compacted, and has a newer record of one of their
    /// keys.
    #[doc(hidden)]
    pub async fn objection(&self, entries: &[Entry]) -> Result<Option<String>> {
        let topics = std::slice::from_ref(&self.event_topic);
        let Some(objection) = compaction::objection(&self.kafka, topics).await else { return Ok(None) };
        // If the topic cannot be read, assume that it has newer records.
        Ok(self.has_newer_record(entries).await.unwrap_or(true).then_some(objection))
    }

    async fn has_newer_record(&self, entries: &[Entry]) -> Result<bool> {
        let newest: HashMap<u64, i64> =
            entries.iter().map(|entry| (entry.identity.key, entry.identity.offset)).collect();
        let mut reader = whole_topic(&self.kafka, &self.event_topic).await?;
        while let Some(records) = reader.next_batch().await? {
            for record in records {
                if newest.get(&hash(&record.key)).is_some_and(|offset| *offset < record.first_place().offset)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns why `entries` need `--out-of-order`: the consumer has not held one of their keys, which has a newer
    /// record that is not an unresolved dead letter.
    #[doc(hidden)]
    pub async fn order_objection(&self, entries: &[Entry]) -> Result<Option<String>> {
        let topic = self.event_topic.as_str();
        let holds = index::holds(Session::new(&self.client, &self.consumer), topic).await?;
        // The shop's sagas accept their events in any order.
        let is_shop = shop::CONSUMERS.contains(&(topic, self.consumer.as_str()));

        // `entries` are in the order of their offsets, so the first one of a key or a partition is its oldest.
        let mut oldest_of_key = HashMap::new();
        let mut oldest_of_partition = HashMap::new();
        for entry in entries {
            let is_safe = is_shop || holds.contains(&entry.first_position());
            if (entry.was_skipped || !is_safe) && !entry.has_key(b"") {
                let one = entry.identity;
                oldest_of_key.entry((one.partition, one.key)).or_insert(one.offset);
                oldest_of_partition.entry(one.partition).or_insert(one.offset);
            }
        }
        if oldest_of_key.is_empty() {
            return Ok(None);
        }

        let retained = ranges::retained(&self.kafka, topic).await?;
        let mut firsts = Vec::new();
        for (_, partition, end) in retained.end.iter() {
            let Some(oldest) = oldest_of_partition.get(&partition) else { continue };
            firsts.push((topic, partition, oldest.saturating_add(1).clamp(0, end)));
        }
        // A position beyond the end is from before the topic was recreated, so every record is newer.
        for ((partition, _), oldest) in &mut oldest_of_key {
            if *oldest >= retained.end.get(topic, *partition) {
                *oldest = -1;
                firsts.push((topic, *partition, 0));
            }
        }
        let from = Offsets::from_iter(firsts);
        let to = from.zip(&retained.end, |_, end| end);
        if from.zip(&retained.start, i64::max) != from {
            return Ok(Some(format!(
                "Kafka has deleted records of {topic} that may be newer than a dead letter"
            )));
        }

        let unapplied: BTreeSet<Position> =
            entries.iter().chain(&self.unread).map(Entry::first_position).collect();
        let mut reader = RangeReader::new(&self.kafka, topic, &from, &to);
        while let Some(records) = reader.next_batch().await? {
            for record in records {
                let Place { partition, offset, .. } = record.first_place();
                let is_newer =
                    oldest_of_key.get(&(partition, hash(&record.key))).is_some_and(|oldest| *oldest < offset);
                if is_newer && !unapplied.contains(&Position { partition, offset }) {
                    return Ok(Some(format!(
                        "the key {:.200} has a newer record at {}, so {} would apply its older event out of order",
                        String::from_utf8_lossy(&record.key),
                        record.place(),
                        self.consumer
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Returns why `entries` need `--even-if-pruned`: a consumer may have applied one of them, and pruned its id since.
    #[doc(hidden)]
    pub async fn pruning_objection(&self, entries: &[Entry]) -> Result<Option<String>> {
        match self.age_objection(entries).await? {
            None => self.skip_objection(entries).await,
            objection => Ok(objection),
        }
    }

    /// The topic's other consumers keep an id for only [`LONGEST_REPLAY`] longer than Kafka keeps its record.
    async fn age_objection(&self, entries: &[Entry]) -> Result<Option<String>> {
        // Each redrive gives another producer's record a new time, so only its first offset shows its age.
        let is_undated = |entry: &Entry| entry.created_at.is_none() && entry.was_redriven();
        let mut starts = Offsets::default();
        if entries.iter().any(is_undated) {
            starts = ranges::retained(&self.kafka, &self.event_topic).await?.start;
        }

        let is_old = |time: SystemTime| time.elapsed().is_ok_and(|age| age > LONGEST_REPLAY);
        let may_be_pruned = |entry: &&Entry| {
            let has_expired = entry.identity.offset < starts.get(&self.event_topic, entry.identity.partition);
            is_old(entry.created_at.unwrap_or(entry.written_at)) || is_undated(entry) && has_expired
        };
        Ok(entries.iter().find(may_be_pruned).map(|entry| {
            format!(
                "the event at {} may be over 14 days old, so other consumers of {} apply it again if they have \
                 pruned its id",
                entry.position(),
                self.event_topic
            )
        }))
    }

    /// The consumer itself may have applied a skipped event without a redrive.
    async fn skip_objection(&self, entries: &[Entry]) -> Result<Option<String>> {
        if entries.iter().all(|entry| !entry.was_skipped) {
            return Ok(None);
        }

        let session = Session::new(&self.client, &self.consumer);
        let oldest_id = oldest_id_time(session).await?;
        let mut missing = Vec::new();
        if watches::find(session).await?.is_some() {
            missing = watches::missing_events(session).await?;
        }
        // This spares a consumer that has skipped its very first event.
        let is_freshly_missing = |entry: &Entry| {
            entry.written_at.elapsed().unwrap_or_default() < watches::YOUNGEST_PRUNED
                && missing.iter().any(|event| entry.event == Some(EventId(event.id)))
        };

        let mut skipped = entries.iter().filter(|entry| entry.was_skipped && !is_freshly_missing(entry));
        Ok(skipped.find(|entry| oldest_id.is_none_or(|oldest| entry.written_at < oldest)).map(|entry| {
            format!(
                "the dead letter at {} is older than the oldest id of {}, which may have applied its event",
                entry.position(),
                self.consumer
            )
        }))
    }

    /// Removes the selected dead letters from `self.letters` and returns them, for the caller to redrive or discard.
    pub fn take(&mut self, is_selected: impl Fn(&DeadLetter) -> bool) -> Vec<DeadLetter> {
        self.letters.extract_if(.., |letter| is_selected(letter)).collect()
    }

    /// Sends `letters` back to the subscription's topic. After Kafka acknowledges a record, the consumer's database
    /// stores the redrive. A receiver also retries their waiting events, and then the events behind them.
    pub async fn redrive(&mut self, letters: &[DeadLetter], decider: Decider<'_>) -> Result<()> {
        self.mark_resolved().await?;

        // Import before sending. A later import could block a key again after a 1.2.0 replica has applied the copy.
        if self.is_receiver {
            let originals = self.originals(letters);
            let tx = database::session::begin(&mut self.client).await?;
            waiting_rows::wake_or_import(Session::new(tx.client(), &self.consumer), &originals).await?;
            tx.commit().await?;
        }

        let redrives = letters.iter().map(|letter| Redrive {
            letter,
            omissions: self.loaded.get(&letter.received.place()).map(|loaded| &loaded.omissions),
            topic: &self.event_topic,
        });
        let outcome = redrive_to(&self.kafka, &Vec::from_iter(redrives), TIMEOUT).await?;
        let with_acks = letters.iter().zip(&outcome.acks);
        let sent: Vec<_> = with_acks.filter_map(|(letter, ack)| ack.is_some().then_some(letter)).collect();
        self.record(Action::Redrive, &sent, decider).await?;
        if sent.len() < letters.len() {
            let (sent, all, why) = (sent.len(), letters.len(), outcome.why().unwrap_or_default());
            return Err(Error::Unfinished(format!(
                "redrive stopped after {sent} of {all} records: {why}; run the command again for the rest"
            )));
        }
        self.import_behind_letters(letters, decider).await
    }

    /// Discards the events permanently, and unblocks their aggregates.
    pub async fn discard(&mut self, letters: &[DeadLetter], decider: Decider<'_>) -> Result<()> {
        self.mark_resolved().await?;
        if !self.is_receiver {
            return self.record(Action::Discard, &letters.iter().collect::<Vec<_>>(), decider).await;
        }

        self.resolve_in_database(Action::Discard, letters, decider).await?;
        self.import_behind_letters(letters, decider).await
    }

    /// Writes the dead letters before the offsets `due` again, and marks every record that may expire.
    pub(super) async fn renew(&mut self, subscription: &Subscription, due: &Offsets) -> Result<()> {
        let topic = self.topic.clone();
        let parked = expiry::parked(&self.client, subscription).await?;
        let entries = self.select(|entry| entry.offset < due.get(&topic, entry.partition));
        let mut to_copy = entries.clone();
        to_copy.retain(|entry| !parked.contains(&(entry.partition, entry.offset)));

        // A role that may not store marks must still write the copies, and the other way round.
        let marking = self.mark_resolved().await;
        let mut safe = parked;
        for batch in Vec::from_iter(batches(&to_copy)) {
            let letters = self.load(batch).await?;
            let mut copies = Vec::new();
            for letter in &letters {
                if let Some(loaded) = self.loaded.get(&letter.received.place()) {
                    copies.push((letter, &loaded.omissions));
                    safe.insert((letter.received.partition, letter.received.offset));
                }
            }
            let outcome = renew(&self.kafka, &copies, TIMEOUT).await?;
            if outcome.acks.iter().any(Option::is_none) {
                let why = outcome.why().unwrap_or_default();
                return Err(Error::Unfinished(format!(
                    "{why}; check that the Kafka login has Write on that topic"
                )));
            }
        }

        marking?;
        let mut marked = Vec::new();
        for entry in &entries {
            if safe.contains(&(entry.partition, entry.offset)) {
                marked.push((entry.partition, entry.offset..entry.offset + 1));
            }
        }
        if marked.is_empty() {
            return Ok(());
        }
        expiry::mark(&self.client, &topic, &marked, &Positions::new(), MARKER).await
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

    /// Retries or skips the failed events of a 1.2.0 receiver that hold their keys, and imports their successors.
    pub(crate) async fn decide_held(
        &mut self,
        has_key: KeyFilter<'_>,
        action: actions::Action,
        decider: Decider<'_>,
        dry_run: bool,
    ) -> Result<Vec<Outcome>> {
        let decision = if action == actions::Action::Discard { Action::Discard } else { Action::Redrive };
        let holds = self.holds_without_rows().await?;
        let failed = self
            .select(|entry| has_key(entry) && !entry.is_blocked && holds.contains(&entry.first_position()));

        let mut outcomes = Vec::new();
        for batch in Vec::from_iter(batches(&failed)) {
            let letters = self.load(batch).await?;
            if !dry_run {
                self.resolve_in_database(decision, &letters, decider).await?;
            }
            for letter in &letters {
                let target = Target::new(Kind::DeadLetter, &self.topic, position(&letter.received.place()));
                outcomes.push(outcome(
                    target,
                    Ok(decide::effect(&self.consumer, &failures::key(letter), action)),
                ));
            }
        }

        let successors = self.select_successors(has_key).await?;
        if !dry_run {
            self.import(&successors, decider).await?;
        }
        for entry in successors {
            let target = Target::new(Kind::DeadLetter, &self.topic, entry.position());
            outcomes.push(outcome(target, Ok("The event follows the earlier events of its key.".to_owned())));
        }
        Ok(outcomes)
    }

    /// For a receiver, turns the blocked dead letters of `key` into waiting events. Call it after [`Self::release`].
    #[doc(hidden)]
    pub async fn import_successors(&mut self, key: &str, decider: Decider<'_>) -> Result<()> {
        let successors = self.select_successors(&|entry: &Entry| entry.has_key(key.as_bytes())).await?;
        self.import(&successors, decider).await
    }

    async fn import_behind_letters(&mut self, letters: &[DeadLetter], decider: Decider<'_>) -> Result<()> {
        let keys: BTreeSet<u64> = letters.iter().map(|letter| hash(&letter.received.key)).collect();
        let successors = self.select_successors(&|entry: &Entry| keys.contains(&entry.identity.key)).await?;
        self.import(&successors, decider).await
    }

    /// Selects a receiver's blocked dead letters, up to the next one of each key that has failed itself. A dead letter
    /// that the command has selected already is left to the command, and its hold keeps the order until then.
    async fn select_successors(&mut self, has_key: KeyFilter<'_>) -> Result<Vec<Entry>> {
        if !self.is_receiver || !self.unread.iter().any(|entry| entry.is_blocked && has_key(entry)) {
            return Ok(Vec::new());
        }

        let holds = self.holds_without_rows().await?;
        let mut failed_keys = BTreeSet::new();
        Ok(self.select(|entry| {
            if !has_key(entry) || !holds.contains(&entry.first_position()) {
                return false;
            }
            let key = (entry.identity.partition, entry.identity.key);
            if !entry.is_blocked {
                failed_keys.insert(key);
            }
            !failed_keys.contains(&key)
        }))
    }

    async fn import(&mut self, entries: &[Entry], decider: Decider<'_>) -> Result<()> {
        for batch in Vec::from_iter(batches(entries)) {
            let letters = self.load(batch).await?;
            self.resolve_in_database(Action::Redrive, &letters, decider).await?;
        }
        Ok(())
    }

    /// Resolves a receiver's dead letters in one transaction, and sends nothing to Kafka.
    async fn resolve_in_database(
        &mut self,
        action: Action,
        letters: &[DeadLetter],
        decider: Decider<'_>,
    ) -> Result<()> {
        let originals = self.originals(letters);
        let remaining = self.remaining_events();
        let tx = database::session::begin(&mut self.client).await?;
        let session = Session::new(tx.client(), &self.consumer);

        if action == Action::Discard {
            // The id of an event with another dead letter is not stored, for the same reason as in `record`.
            let ids: BTreeSet<EventId> =
                letters.iter().filter_map(envelope).map(|event| event.event_id).collect();
            let ids: Vec<_> = ids.difference(&remaining).map(|id| id.0).collect();
            decide::store_ids(session, &ids).await?;
            waiting_rows::delete(session, &originals).await?;
        } else {
            waiting_rows::wake_or_import(session, &originals).await?;
        }

        waiting_rows::record(session, action, letters, decider).await?;
        Ok(tx.commit().await?)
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

    /// Finds the dead letters that still block `aggregate` although Kafka has deleted them, or the consumer has applied
    /// their events. Returns the positions of their original records in the event topic.
    pub async fn expired(&self, aggregate: &str) -> Result<Vec<Place>> {
        let mut expired =
            inbox::blocking_positions(&self.client, &self.consumer, &self.event_topic, aggregate).await?;
        // A waiting event has its own copy of the record, so it cannot expire.
        if self.is_receiver {
            let holds = self.holds_without_rows().await?;
            expired.retain(|place| {
                holds.contains(&Position { partition: place.partition, offset: place.offset })
            });
        }

        // Read the dead letter topic after the inbox, and include dead letters that were already redriven. Otherwise a
        // dead letter could appear to be deleted from Kafka while its redrive is in progress.
        let mut reader = whole_topic(&self.kafka, &self.topic).await?;
        while let Some(records) = reader.next_batch().await? {
            let letters = Vec::from_iter(records.into_iter().filter_map(DeadLetter::read));
            let mut ids = NumberedIds::default();
            for (number, letter) in (0..).zip(&letters) {
                if let Some(event) = envelope(letter) {
                    ids.push(number, letter.received.outbox_id(), event.event_id.0);
                }
            }

            // A consumer that holds no keys leaves the hold behind when it applies a redriven event.
            let applied = ids.in_inbox(Session::new(&self.client, &self.consumer)).await?;
            for (_, letter) in (0..).zip(&letters).filter(|(number, _)| !applied.contains(number)) {
                expired.retain(|hold| {
                    letter.first_place != Place { offset: original_offset(hold.offset), ..hold.clone() }
                });
            }
        }
        Ok(expired)
    }

    /// Stops an expired dead letter from blocking its aggregate. A dead letter is expired if Kafka has deleted it.
    /// `position` is one of the positions that [`Self::expired`] returns.
    pub async fn release(&self, position: &Place, decider: Decider<'_>) -> Result<()> {
        Ok(inbox::release(&self.client, &self.consumer, position, decider).await?)
    }

    /// The ids of the events whose dead letters were not taken.
    pub(crate) fn remaining_events(&self) -> BTreeSet<EventId> {
        // A receiver applies a blocked copy without another decision, so that copy must not keep a discarded event.
        let unread = self.unread.iter().filter(|entry| !(self.is_receiver && entry.is_blocked));
        let unread = unread.filter_map(|entry| entry.event);
        self.letters.iter().filter_map(envelope).map(|event| event.event_id).chain(unread).collect()
    }

    async fn record(&mut self, action: Action, letters: &[&DeadLetter], decider: Decider<'_>) -> Result<()> {
        let remaining = self.remaining_events();
        for letter in letters {
            // An event that was published twice may have a second dead letter. In that case, do not pass the event's
            // envelope to `record_decision`. Otherwise a discard would add the event to the inbox, and the consumer
            // would skip a redrive of the second dead letter as a duplicate.
            let event = envelope(letter).filter(|event| !remaining.contains(&event.event_id));
            let place = letter.received.place();
            // A header that names another topic must not unblock an aggregate there.
            let first_place =
                if letter.origin.topic == self.event_topic { &letter.first_place } else { &place };
            let letter = inbox::DeadLetter {
                place: &place,
                origin: &letter.origin,
                first_place,
                event: event.as_ref(),
            };
            inbox::record_decision(&mut self.client, &self.consumer, action, letter, decider)
                .await
                .context("failed to record the decision")?;
        }
        Ok(())
    }
}
