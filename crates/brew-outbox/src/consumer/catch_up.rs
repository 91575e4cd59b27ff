//! Applies the records that waited behind a dead letter, once its redriven copy is accepted.
//!
//! A redrive alone cannot free a busy aggregate. A new record arrives before the copies do, becomes a dead letter, and
//! blocks the aggregate again. The consumer therefore reads the held records from their original positions.
//!
//! That includes the partitions to which the key has moved, whichever member owns them. Their copies may have arrived
//! first, and become dead letters again.
//!
//! The inbox still enforces their order. If a record is missing or fails, it and its successors stay dead letters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use events::{EventId, Place};
use inbox::holds::{Rank, held_records};
use messaging::{
    Offsets, Received,
    consumer::{HeldBack, Progress, Step},
    reader::RangeReader,
};
use tokio::time::{Instant, timeout_at};

use super::{
    Consumer,
    failure::Failure,
    handler::{BatchHandler, Decoded},
};

/// No transaction starts after this time, because the member's other records wait meanwhile.
const TIME_LIMIT: Duration = Duration::from_secs(10);
const MAX_RECORDS: i64 = 20_000;
/// Another member can hold further records of a moved key meanwhile, so one round may not free it.
const MAX_ROUNDS: usize = 3;

/// The catch-up after one committed batch.
pub(super) struct CatchUp<'a, H> {
    consumer: &'a Consumer,
    handler: &'a H,
    /// Steps that only verify the batch's offsets. A restore could otherwise remove a held record's predecessors.
    checks: Vec<Step>,
    deadline: Instant,
    /// The records that are no longer held. A record from before the topic was recreated can have the same position.
    freed: BTreeSet<(Place, EventId)>,
}

impl<'a, H: BatchHandler> CatchUp<'a, H> {
    pub(super) fn new(consumer: &'a Consumer, handler: &'a H, steps: &[Step]) -> Self {
        Self {
            consumer,
            handler,
            checks: steps.iter().map(Step::check_after).collect(),
            deadline: Instant::now() + TIME_LIMIT,
            freed: BTreeSet::new(),
        }
    }

    /// Catches up on the redriven aggregates of `batch`. Removes the records that need no dead letter from `held`.
    pub(super) async fn run(mut self, batch: &[Arc<Option<Decoded<H::Event>>>], held: &mut Vec<HeldBack>) {
        for (last, aggregates) in redriven_aggregates(batch, held) {
            if let Err(error) = self.catch_up(&last, aggregates).await {
                tracing::warn!(%error, place = %last, "failed to read held records; they stay dead letters");
            }
        }

        held.retain(|one| {
            Option::as_ref(&batch[one.position]).is_none_or(|record| !self.freed.contains(&identity(record)))
        });
    }

    async fn catch_up(&mut self, last: &Place, mut aggregates: Vec<String>) -> Result<(), Failure> {
        let Consumer { db, name, options, .. } = self.consumer;
        for _ in 0..MAX_ROUNDS {
            let query = held_records(db, name, &options.group, &aggregates, last, MAX_RECORDS);
            let held = timeout_at(self.deadline, query).await.map_err(Failure::unavailable)??;
            let freed_before = self.freed.len();

            let is_same_run = |one: &Rank, next: &Rank| {
                (one.partition_count, one.partition) == (next.partition_count, next.partition)
            };
            for run in held.chunk_by(|(one, _), (next, _)| is_same_run(one, next)) {
                let wanted = run.iter().filter(|(_, aggregate)| aggregates.contains(aggregate));
                let wanted = wanted.map(|(rank, aggregate)| (rank.offset, aggregate.clone())).collect();
                let failed = self.read_partition(&last.topic, run[0].0.partition, wanted).await?;
                aggregates.retain(|aggregate| !failed.contains(aggregate));
            }

            let has_moved = held.iter().any(|(rank, _)| rank.partition != last.partition);
            if !has_moved || self.freed.len() == freed_before {
                break;
            }
        }
        Ok(())
    }

    /// `held` maps each offset to its aggregate. Returns the aggregates that have failed.
    async fn read_partition(
        &mut self,
        topic: &str,
        partition: i32,
        mut held: BTreeMap<i64, String>,
    ) -> Result<BTreeSet<String>, Failure> {
        let mut failed = BTreeSet::new();
        let Some(lowest) = held.keys().next().copied() else { return Ok(failed) };
        let highest = held.keys().next_back().copied().unwrap_or(lowest);

        let from = Offsets::from_iter([(topic, partition, lowest)]);
        let to = Offsets::from_iter([(topic, partition, highest + 1)]);
        let mut reader = RangeReader::new(&self.consumer.kafka, topic, &from, &to);
        while !held.is_empty() {
            self.check_deadline()?;
            let read = timeout_at(self.deadline, reader.next_batch()).await.map_err(Failure::unavailable)?;
            let Some(records) = read.map_err(|error| Failure::unavailable(telemetry::chain(&error)))? else {
                break;
            };

            // Each aggregate gets its own transactions, so that its failure stops no other aggregate.
            let mut by_aggregate: BTreeMap<String, Vec<Received>> = BTreeMap::new();
            for record in records {
                if let Some(aggregate) = held.remove(&record.offset) {
                    by_aggregate.entry(aggregate).or_default().push(record);
                }
            }
            for (aggregate, records) in by_aggregate {
                if let Err(error) = self.apply(&aggregate, &records).await {
                    tracing::warn!(%error, ?aggregate, "failed to apply held records; they stay dead letters");
                    held.retain(|_, other| *other != aggregate);
                    failed.insert(aggregate);
                }
            }
        }
        Ok(failed)
    }

    async fn apply(&mut self, aggregate: &str, records: &[Received]) -> Result<(), Failure> {
        let mut decoded = Vec::new();
        for record in records {
            if let Ok(Some(one)) = self.consumer.decode(self.handler, record)
                && one.envelope.aggregate_id == aggregate
            {
                decoded.push(Arc::new(Some(one)));
            }
        }

        for batch in decoded.chunks(self.consumer.options.batch_max_records.max(1)) {
            self.check_deadline()?;
            let Progress::Applied(held) =
                self.consumer.apply(self.handler, batch, &self.checks, None).await?
            else {
                return Err(Failure::unavailable("the database is behind the consumer"));
            };
            self.freed.extend(accepted(batch, &held).into_iter().map(identity));
            if let Some(first) = held.first() {
                return Err(Failure::unavailable(&first.reason));
            }
        }
        Ok(())
    }

    fn check_deadline(&self) -> Result<(), Failure> {
        if Instant::now() < self.deadline { Ok(()) } else { Err(Failure::unavailable("timed out")) }
    }
}

fn identity<E>(record: &Decoded<E>) -> (Place, EventId) {
    (record.first_place.clone(), record.envelope.event_id)
}

/// The aggregates with an accepted redriven copy, grouped by the batch's last position in their partition.
fn redriven_aggregates<E>(
    batch: &[Arc<Option<Decoded<E>>>],
    held: &[HeldBack],
) -> BTreeMap<Place, Vec<String>> {
    let mut found: BTreeMap<Place, Vec<String>> = BTreeMap::new();
    for copy in accepted(batch, held).into_iter().filter(|one| one.redriven_from.is_some()) {
        let mut places = batch.iter().flat_map(Arc::as_ref).map(|one| &one.place);
        let last =
            places.rfind(|place| place.topic == copy.place.topic && place.partition == copy.place.partition);
        found
            .entry(last.unwrap_or(&copy.place).clone())
            .or_default()
            .push(copy.envelope.aggregate_id.clone());
    }
    found
}

/// The records of `batch` that were applied, or skipped as duplicates.
fn accepted<'b, E>(batch: &'b [Arc<Option<Decoded<E>>>], held: &[HeldBack]) -> Vec<&'b Decoded<E>> {
    let positions = (0..batch.len()).filter(|position| held.iter().all(|one| one.position != *position));
    positions.filter_map(|position| Option::as_ref(&batch[position])).collect()
}
