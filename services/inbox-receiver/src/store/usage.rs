//! Finds the partitions that have reached a limit of `inbox_waiting`.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use inbox::internal::Session;
use messaging::internal::TopicPartition;
use tokio_postgres::Error;

use super::Save;
use crate::{event::Partition, settings::Limits};

/// A handler that never calls `inbox_accept` applies each event twice, so it must not run through the topic.
const MAX_UNPROVED: u64 = 100;
const MIN_COUNT_INTERVAL: Duration = Duration::from_secs(1);

const COUNT: &str = "
    select topic, partition, count(*) as rows, sum(bytes) as bytes,
           count(*) filter (where coalesce(failure = 'no_proof', is_unproved)) as unproved
      from inbox_waiting where consumer = $1 group by topic, partition";

/// Upper bounds. The rows are counted only once a bound reaches its limit.
#[derive(Default)]
pub(super) struct Usage {
    partitions: BTreeMap<TopicPartition, Used>,
    /// `None` before the first count.
    next_count: Option<Instant>,
}

#[derive(Default)]
struct Used {
    rows: u64,
    bytes: u64,
    unproved: u64,
}

impl Usage {
    /// Adds the committed changes of `save`, and returns the full ones among its partitions.
    pub(super) async fn update(
        &mut self,
        session: Session<'_>,
        save: &Save,
        limits: &Limits,
    ) -> Result<Vec<Partition>, Error> {
        let was_full = self.full(save, limits);
        for waiting in &save.changes.waiting {
            let record = &waiting.event.record;
            let name = TopicPartition { topic: record.topic.clone(), partition: record.partition };
            let used = self.partitions.entry(name).or_default();
            used.rows += 1;
            used.bytes += record.bytes() as u64;
            used.unproved += u64::from(waiting.history.lacks_proof());
        }

        let is_due = self.next_count.is_none_or(|at| !was_full.is_empty() && at < Instant::now());
        if is_due || self.full(save, limits) != was_full {
            self.count(session).await?;
        }
        Ok(self.full(save, limits))
    }

    fn full(&self, save: &Save, limits: &Limits) -> Vec<Partition> {
        let is_full = |used: &Used| {
            used.rows >= limits.max_rows.get()
                || used.bytes >= limits.max_bytes.get()
                || used.unproved >= MAX_UNPROVED
        };
        let names = save.partitions.iter().map(|partition| &partition.name);
        names.filter(|name| self.partitions.get(name).is_some_and(is_full)).cloned().collect()
    }

    async fn count(&mut self, session: Session<'_>) -> Result<(), Error> {
        let started = Instant::now();
        self.partitions.clear();
        for row in session.query(COUNT, &[]).await? {
            let number = |name| row.try_get(name).map(i64::unsigned_abs);
            let name = TopicPartition { topic: row.try_get("topic")?, partition: row.try_get("partition")? };
            self.partitions.insert(
                name,
                Used { rows: number("rows")?, bytes: number("bytes")?, unproved: number("unproved")? },
            );
        }

        // Deliveries wait for the count, so it may take only a twentieth of the time.
        self.next_count = Some(started + MIN_COUNT_INTERVAL.max(started.elapsed() * 20));
        Ok(())
    }
}
