//! One run of the restore check. `mod.rs` defines the terms.

use std::{collections::BTreeSet, time::Duration};

use database::errors::{database_error, lets_event_wait};
use events::{Envelope, Event, Place};
use inbox::{Accepted, Arrival, holds::record_dead_letter};
use messaging::{
    Offsets, Received, admin,
    consumer::{ApplyError, ErrorKind},
    dead_letter::{DeadLetter, DeadLetters},
    group::Group,
    reader::RangeReader,
};
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use telemetry::Reason;

use super::{
    Delivery, Rebuild,
    checkpoint::inherited_dead_letter_offsets,
    deferred::Deferred,
    rounds::Rounds,
    store::{self, State, record_finding},
};
use crate::recovery::{Error, Participant};

/// Identifies a record by its position and its outbox id. The position alone is ambiguous, because offsets are reused
/// if a topic is deleted and created again.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RecordId {
    offset: i64,
    partition: i32,
    outbox_id: Option<i64>,
}

impl RecordId {
    fn new(place: &Place, record: &Received) -> Self {
        Self { offset: place.offset, partition: place.partition, outbox_id: record.outbox_id() }
    }
}

/// A topic with more dead letters than this is replayed in several rounds, which limits the memory.
const DEAD_LETTERS_PER_ROUND: usize = 50_000;

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

enum Replayed {
    Applied,
    /// No record was applied, because one is invalid.
    Invalid(String),
    /// No record was applied, because of an error that may heal.
    Failing(Reason),
}

pub(super) struct Check<'a, R: Rebuild> {
    pub(super) service: &'a Participant,
    pub(super) group: &'a Group,
    pub(super) rebuild: &'a R,
    pub(super) state: &'a State,
    /// Whether to replay the input topics to their end. If false, the replay stops at the group's committed offsets.
    pub(super) replay_to_end: bool,
}

impl<R: Rebuild> Check<'_, R> {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let Participant { kafka, consumer, output_topic, .. } = self.service;
        let topics = [&consumer.topics, self.service.output()].concat();
        let committed = self.group.committed(&consumer.topics).await?.offsets;
        let ends = self.group.ends(&topics).await?;
        let starts = self.group.starts(&topics).await?;
        let from = self.first_unchecked(&topics, &starts, &ends).await?;

        let names = Vec::from_iter(topics.iter().map(String::as_str));
        let described = admin::describe_topics(kafka, &names, DESCRIBE_TIMEOUT).await?;
        let id_of = |topic: &str| described.get(topic).and_then(|found| found.id);

        let mut rounds = Rounds::new(output_topic, id_of(output_topic), &from, &ends);
        while let Some(from) = rounds.next_starts() {
            let mut output = RangeReader::new(kafka, output_topic, &from, &ends);
            while let Some(records) = rounds.next_batch(&mut output).await? {
                database::with_timeout(self.adopt(&records)).await?;
            }
            rounds.finish(&ends);
        }
        database::with_timeout(self.end_adoption()).await?;

        let committed = committed.zip(&ends, i64::min).zip(&starts, i64::max);
        let to = if self.replay_to_end { &ends } else { &committed };
        let mut deferred = Deferred::default();
        for topic in &consumer.topics {
            let mut rounds = Rounds::new(topic, id_of(topic), &from, to);
            while let Some(from) = rounds.next_starts() {
                let dead_letters = self.dead_letters(topic, &from).await?;
                let last = dead_letters.last().filter(|_| dead_letters.len() >= DEAD_LETTERS_PER_ROUND);
                let limit = last.map_or(i64::MAX, |last| last.offset.saturating_add(1));
                let round_end = to.zip(to, |end, _| end.min(limit));
                let mut input = RangeReader::new(kafka, topic, &from, &round_end);
                while let Some(records) = rounds.next_batch(&mut input).await? {
                    database::with_timeout(self.replay(records, &dead_letters, &committed, &mut deferred))
                        .await?;
                }
                rounds.finish(&round_end);
            }
        }
        deferred.confirm_unconsumed(self.group, consumer).await?;

        let dead_letters =
            inherited_dead_letter_offsets(self.service, self.state.checkpoint.as_ref(), &committed);
        let checkpoint = ends.iter().chain(committed.iter()).chain(dead_letters.iter()).collect();
        database::with_timeout(self.pass(&checkpoint)).await
    }

    async fn begin_step(&self) -> Result<DatabaseTransaction, Error> {
        store::begin_step(&self.service.db, &self.state.incarnation).await
    }

    /// Returns the offsets at which the check starts reading. The database may lack the effect of any record at or
    /// after those offsets. If Kafka has already deleted some of those records, this method stores a note about the
    /// gap. `brewctl reconcile` shows the note to an operator.
    async fn first_unchecked(
        &self,
        topics: &[String],
        starts: &Offsets,
        ends: &Offsets,
    ) -> Result<Offsets, Error> {
        let checkpoint = match (&self.state.checkpoint, self.state.read_since_ms) {
            (Some(checkpoint), _) => checkpoint,
            (None, Some(since)) => return Ok(self.group.at_time(topics, since).await?),
            (None, None) => return Ok(starts.clone()),
        };
        let checkpoint = within(checkpoint, ends);
        let expired: Vec<_> = starts
            .iter()
            .filter(|(topic, partition, start)| checkpoint.get(topic, *partition) < *start)
            .collect();
        for (topic, partition, start) in expired {
            let first = checkpoint.get(topic, partition);
            let finding =
                format!("Kafka no longer has offsets {first} to {}, so they were not checked", start - 1);
            let tx = self.begin_step().await?;
            record_finding(&tx, &format!("{topic}/{partition}"), &finding).await?;
            tx.commit().await?;
        }
        Ok(starts.zip(&checkpoint, i64::max))
    }

    async fn adopt(&self, records: &[Received]) -> Result<(), Error> {
        let events: Vec<Delivery> =
            records.iter().filter_map(|record| Delivery::decode(record).ok()).collect();
        let tx = self.begin_step().await?;
        let mut missing = store::missing_from_outbox(&tx, &events).await?;
        for event in &events {
            if !missing.remove(&event.envelope.event_id.0) {
                continue;
            }
            let savepoint = tx.begin().await?;
            match self.rebuild.adopt(&savepoint, event).await.map_err(Into::into) {
                Ok(adopted) => {
                    savepoint.commit().await?;
                    if adopted {
                        store::record_adopted(&tx, event).await?;
                    }
                }
                Err(ApplyError { kind: ErrorKind::Data, reason, .. }) => {
                    savepoint.rollback().await?;
                    let finding = format!("cannot restore {}: {}", event.envelope.event_type, reason.text());
                    record_finding(&tx, &event.envelope.aggregate_id, &finding).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(tx.commit().await?)
    }

    async fn end_adoption(&self) -> Result<(), Error> {
        let tx = self.begin_step().await?;
        let data_lost = store::data_lost(&tx).await?;
        self.rebuild.after_adoption(&tx, data_lost).await.map_err(Into::<ApplyError>::into)?;
        Ok(tx.commit().await?)
    }

    /// The records of `topic` that this service has dead-lettered, from the offsets `from` on. If there are too many,
    /// returns all those up to some offset.
    async fn dead_letters(&self, topic: &str, from: &Offsets) -> Result<BTreeSet<RecordId>, Error> {
        let topics = [events::topic::dead_letter(topic, self.service.name)];
        let (starts, ends) = (self.group.starts(&topics).await?, self.group.ends(&topics).await?);
        let checkpoint = self.state.checkpoint.as_ref().map(|checkpoint| within(checkpoint, &ends));
        let starts = starts.zip(&checkpoint.unwrap_or_default(), i64::max);
        let mut reader = RangeReader::new(&self.service.kafka, &topics[0], &starts, &ends);
        let mut found = BTreeSet::new();
        let mut highest = i64::MAX;
        let partitions = 0..from.iter().filter(|(name, ..)| *name == topic).count() as i32;
        while let Some(records) = reader.next_batch().await? {
            for DeadLetter { origin, received, .. } in records.into_iter().filter_map(DeadLetter::read) {
                let offsets = from.get(topic, origin.partition)..=highest;
                if origin.topic == topic
                    && partitions.contains(&origin.partition)
                    && offsets.contains(&origin.offset)
                {
                    found.insert(RecordId::new(&origin, &received));
                }
            }
            if found.len() > 2 * DEAD_LETTERS_PER_ROUND {
                highest = found.iter().nth(DEAD_LETTERS_PER_ROUND).map_or(highest, |id| id.offset);
                found.retain(|id| id.offset <= highest);
            }
        }
        Ok(found)
    }

    async fn replay(
        &self,
        mut records: Vec<Received>,
        dead_letters: &BTreeSet<RecordId>,
        committed: &Offsets,
        deferred: &mut Deferred,
    ) -> Result<(), Error> {
        let tx = self.begin_step().await?;
        // Skip the records that were dead-lettered, even if they could be applied now. Only an operator may decide to
        // process them again, by redriving them. The consumer does read an unconsumed one again, and may have applied
        // it before the restore. Its outside effect must then be looked up.
        let is_dead = |record: &Received| {
            dead_letters.contains(&RecordId::new(&record.place(), record))
                && (is_consumed(record, committed) || !R::HAS_OUTSIDE_EFFECTS)
        };
        for record in &records {
            if is_dead(record) {
                self.block_aggregate(&tx, record).await?;
            }
        }
        records.retain(|record| !is_dead(record) && !is_deferred(record, deferred, committed));

        if !matches!(self.try_apply(&tx, &records, committed).await?, Replayed::Applied) {
            if self.service.isolates_failures {
                // Otherwise, each event that needs a locked row would wait for the whole timeout again.
                tx.execute_unprepared("set local lock_timeout = '10ms'").await?;
            }
            for record in &records {
                if !is_deferred(record, deferred, committed) {
                    self.replay_alone(&tx, record, committed, deferred).await?;
                }
            }
        }
        Ok(tx.commit().await?)
    }

    async fn replay_alone(
        &self,
        tx: &DatabaseTransaction,
        record: &Received,
        committed: &Offsets,
        deferred: &mut Deferred,
    ) -> Result<(), Error> {
        let is_consumed = is_consumed(record, committed);

        match self.try_apply(tx, std::slice::from_ref(record), committed).await? {
            Replayed::Applied => Ok(()),
            Replayed::Invalid(reason) => {
                self.block_aggregate(tx, record).await?;
                if is_consumed {
                    let finding = format!("cannot replay the record: {}", reason.escape_debug());
                    record_finding(tx, &record.place().to_string(), &finding).await?;
                }
                Ok(())
            }
            // Only a replay looks up an outside effect before it repeats it, so the consumer could charge twice.
            Replayed::Failing(reason) if is_consumed || R::HAS_OUTSIDE_EFFECTS => {
                let key = record.aggregate().unwrap_or_default();
                let message = format!("cannot replay {} with the key {key:?}: {reason}", record.place());
                Err(ApplyError::unavailable(Reason::plain(message)).into())
            }
            Replayed::Failing(_) => {
                deferred.insert(record);
                Ok(())
            }
        }
    }

    /// Applies all of `records`, or none.
    async fn try_apply(
        &self,
        tx: &DatabaseTransaction,
        records: &[Received],
        committed: &Offsets,
    ) -> Result<Replayed, Error> {
        let deliveries: Vec<Delivery> = match records.iter().map(Delivery::decode).collect() {
            Ok(deliveries) => deliveries,
            Err(error) => return Ok(Replayed::Invalid(error.to_string())),
        };
        let blocks = self.service.consumer.dead_letter_aggregates_wait;
        let arrivals = Vec::from_iter(deliveries.iter().zip(records).map(|(item, record)| Arrival {
            partition_count: record.partition_count(),
            ..Arrival::new(&item.envelope, &item.first_place, blocks)
        }));
        let savepoint = tx.begin().await?;
        let accepted =
            inbox::accept(&savepoint, self.service.name, inbox::Identity::OutboxRow, &arrivals).await?;
        let (mut events, mut blocked, mut consumed_before) = (Vec::new(), Vec::new(), false);
        for ((record, delivery), accepted) in records.iter().zip(&deliveries).zip(accepted) {
            let consumed = is_consumed(record, committed);
            if accepted == Accepted::New {
                events.push((&delivery.envelope, &delivery.event));
                consumed_before |= consumed;
            } else if let Some(reason) = accepted.blocked_reason().filter(|_| consumed) {
                blocked.push((record, reason));
            }
        }
        let replayed = self.run_handler(&savepoint, &events).await?;
        if !matches!(replayed, Replayed::Applied) {
            savepoint.rollback().await?;
            return Ok(replayed);
        }
        savepoint.commit().await?;

        // Dead-letter the records in `blocked`. Each belongs to an aggregate that an earlier dead letter blocks, and
        // lies below the consumer group's committed offset. The consumer will not read such a record again, so it will
        // not dead-letter the record itself. An operator needs the dead letter to unblock the aggregate.
        DeadLetters::new(&self.service.kafka, self.service.name).write(&mut blocked).await?;
        if consumed_before {
            store::note_data_lost(tx).await?;
        }
        Ok(Replayed::Applied)
    }

    async fn run_handler(
        &self,
        savepoint: &DatabaseTransaction,
        events: &[(&Envelope, &Event)],
    ) -> Result<Replayed, Error> {
        if let Err(error) = self.rebuild.replay(savepoint, events).await {
            let would_wait =
                self.service.isolates_failures && database_error(&error).is_some_and(lets_event_wait);
            let error: ApplyError = error.into();
            return match error.kind {
                _ if would_wait => Ok(Replayed::Failing(error.reason)),
                ErrorKind::Data => Ok(Replayed::Invalid(error.reason.text().to_owned())),
                _ => Err(error.into()),
            };
        }
        if !self.service.isolates_failures {
            return Ok(Replayed::Applied);
        }

        // A deferred trigger would otherwise fail the commit, which names no record.
        match savepoint
            .execute_unprepared("set constraints all immediate; set constraints all deferred")
            .await
        {
            Ok(_) => Ok(Replayed::Applied),
            Err(error) if lets_event_wait(&error) => Ok(Replayed::Failing(database::reason(&error))),
            Err(error) => Err(error.into()),
        }
    }

    /// Blocks the later records of `record`'s aggregate. Does nothing if `dead_letter_aggregates_wait` is false, or if
    /// an operator has already redriven or discarded `record`.
    async fn block_aggregate(&self, tx: &DatabaseTransaction, record: &Received) -> Result<(), Error> {
        if self.service.consumer.dead_letter_aggregates_wait
            && let Some(aggregate) = record.aggregate()
            && !store::is_decided(tx, &record.place()).await?
        {
            let place = record.first_place();
            let count = record.partition_count();
            record_dead_letter(
                tx,
                self.service.name,
                Some(aggregate),
                &place,
                None,
                count,
                record.outbox_id(),
            )
            .await?;
        }
        Ok(())
    }

    async fn pass(&self, checkpoint: &Offsets) -> Result<(), Error> {
        let tx = self.begin_step().await?;
        let data_lost = store::data_lost(&tx).await?;
        if data_lost {
            record_finding(&tx, "database", R::UNRECOVERABLE).await?;
        }
        store::pass(&tx, checkpoint).await?;
        tx.commit().await?;
        if data_lost {
            tracing::error!(
                "the database had lost committed data and was rebuilt from Kafka; run `brewctl reconcile`"
            );
        } else {
            tracing::info!("the database agrees with Kafka");
        }
        Ok(())
    }
}

/// The consumer will still read any other record, and decide about it.
fn is_consumed(record: &Received, committed: &Offsets) -> bool {
    record.offset < committed.get(&record.topic, record.partition)
}

/// A consumer of version 1.6.0 may have passed a successor in another partition, and would not return to it.
fn is_deferred(record: &Received, deferred: &Deferred, committed: &Offsets) -> bool {
    deferred.has_key_of(record) && !is_consumed(record, committed)
}

/// Replaces each offset that is beyond its partition's end with 0, because that topic was deleted and created again.
fn within(checkpoint: &Offsets, ends: &Offsets) -> Offsets {
    checkpoint.zip(ends, |offset, end| if offset > end { 0 } else { offset })
}
