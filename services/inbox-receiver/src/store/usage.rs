//! Finds the partitions that have reached a limit of `inbox_waiting`.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use inbox::{
    Session,
    status::{Backlog, backlogs},
};
use messaging::TopicPartition;
use tokio_postgres::Error;

use super::{Limited, Save};
use crate::settings::Limits;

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
    rows: Amount,
    bytes: Amount,
    unproved: u64,
}

#[derive(Default)]
struct Amount {
    total: u64,
    backlog: u64,
}

impl Amount {
    fn add(&mut self, amount: u64, may_be_backlog: bool) {
        self.total += amount;
        self.backlog += if may_be_backlog { amount } else { 0 };
    }

    fn needs_an_operator(&self, limit: u64) -> bool {
        self.total >= limit && self.total.saturating_sub(self.backlog) >= limit.div_ceil(2)
    }
}

impl Usage {
    /// Adds the committed changes of `save`, and returns the limited ones among its partitions.
    pub(super) async fn update(
        &mut self,
        session: Session<'_>,
        save: &Save,
        limits: &Limits,
    ) -> Result<Limited, Error> {
        let before = self.limited(save, limits);
        for waiting in &save.changes.waiting {
            let record = &waiting.event.record;
            let name = TopicPartition { topic: record.topic.clone(), partition: record.partition };
            let may_be_backlog = waiting.history.failure.is_none();

            let used = self.partitions.entry(name).or_default();
            used.rows.add(1, may_be_backlog);
            used.bytes.add(record.bytes() as u64, may_be_backlog);
            used.unproved += u64::from(waiting.history.lacks_proof());
        }

        let is_due = self.next_count.is_none_or(|at| !before.paused.is_empty() && at < Instant::now());
        if is_due || self.limited(save, limits) != before {
            self.count(session).await?;
        }
        Ok(self.limited(save, limits))
    }

    fn limited(&self, save: &Save, limits: &Limits) -> Limited {
        let max_rows = limits.max_rows.get();
        let max_bytes = limits.max_bytes.get();

        let mut limited = Limited { paused: Vec::new(), full: 0 };
        for partition in &save.partitions {
            let Some(Used { rows, bytes, unproved }) = self.partitions.get(&partition.name) else { continue };
            let is_full = rows.needs_an_operator(max_rows)
                || bytes.needs_an_operator(max_bytes)
                || *unproved >= MAX_UNPROVED;
            if is_full || rows.total >= max_rows || bytes.total >= max_bytes {
                limited.paused.push(partition.name.clone());
                limited.full += usize::from(is_full);
            }
        }
        limited
    }

    async fn count(&mut self, session: Session<'_>) -> Result<(), Error> {
        let started = Instant::now();
        self.partitions.clear();
        for row in session.query(COUNT, &[]).await? {
            let number = |name| row.try_get(name).map(i64::unsigned_abs);
            let name = TopicPartition { topic: row.try_get("topic")?, partition: row.try_get("partition")? };

            let used = self.partitions.entry(name).or_default();
            used.rows.total = number("rows")?;
            used.bytes.total = number("bytes")?;
            used.unproved = number("unproved")?;
        }
        for Backlog { topic, partition, events, bytes } in backlogs(session).await?.partitions {
            let used = self.partitions.entry(TopicPartition { topic, partition }).or_default();
            used.rows.backlog = events.unsigned_abs();
            used.bytes.backlog = bytes.unsigned_abs();
        }

        // Deliveries wait for the count, so it may take only a twentieth of the time.
        self.next_count = Some(started + MIN_COUNT_INTERVAL.max(started.elapsed() * 20));
        Ok(())
    }
}
