//! Keeps a key's order when the key moves to another partition.
//!
//! A member **closes** a partition at the first record whose predecessors are not [passed](Passed). It pauses the
//! partition there and keeps none of its records, so it always has room for the predecessors. It then polls the group's
//! offsets, because another member may own the predecessors.
//!
//! A restore can undo the predecessors and leave the successor's partition as it was. The first transaction on a
//! partition that relies on an end therefore **verifies** that end. A restore to any earlier time also undoes that
//! transaction, which the partition's own offset check reveals. Later transactions thus need no such query.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{client::Client, error::ApplyError, topic_ids::TopicIds, tracking::Step};
use crate::{
    Error, Received, TopicPartition,
    layout::{Passed, Predecessors},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time until the next poll is also at least this multiple of the last one's duration, because the member's other
/// partitions wait during a poll.
const PAUSE_PER_POLL_TIME: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_WARNING: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Reads the offset of each partition from the consumer's database. The arguments are a topic and its id.
pub type StoredOffsets = Arc<
    dyn Fn(String, Option<u128>) -> BoxFuture<'static, Result<BTreeMap<i32, i64>, ApplyError>> + Send + Sync,
>;

/// The record at which a partition is closed.
#[derive(Clone)]
pub(super) struct Closed {
    pub(super) offset: i64,
    predecessors: Predecessors,
    warn_at: Instant,
}

/// How far one partition's records rely on another partition.
#[derive(Default)]
struct Reliance {
    needed: i64,
    verified: i64,
}

#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error(transparent)]
    Kafka(#[from] Error),
    #[error(transparent)]
    Database(#[from] ApplyError),
}

pub(super) struct Gate<'a> {
    client: &'a Client,
    stored_offsets: Option<StoredOffsets>,
    passed: BTreeMap<String, Passed>,
    /// By topic, by the successors' partition, and by the predecessors' partition.
    reliances: BTreeMap<String, BTreeMap<i32, BTreeMap<i32, Reliance>>>,
    /// The client's number of rebalances when `passed` was last emptied.
    rebalances: usize,
    next_poll: Instant,
}

impl<'a> Gate<'a> {
    pub(super) fn new(client: &'a Client, stored_offsets: Option<StoredOffsets>) -> Self {
        Self {
            client,
            stored_offsets,
            passed: BTreeMap::new(),
            reliances: BTreeMap::new(),
            rebalances: 0,
            next_poll: Instant::now(),
        }
    }

    /// Returns `record` if it may be applied, and otherwise closes its partition. Call this before the client receives
    /// again, because a rebalance could then revoke the partition.
    pub(super) fn admit(&mut self, record: Received, ids: &TopicIds) -> Result<Option<Received>, Error> {
        let Some(predecessors) = record.predecessors_in(ids.get(&record.topic)) else {
            return Ok(Some(record));
        };
        self.forget_after_rebalance();

        let passed = entry(&mut self.passed, &record.topic);
        if passed.first_unpassed(&predecessors.ends).is_some() {
            let closed =
                Closed { offset: record.offset, predecessors, warn_at: Instant::now() + FIRST_WARNING };
            self.client.close(TopicPartition { topic: record.topic, partition: record.partition }, closed)?;
            return Ok(None);
        }

        if self.stored_offsets.is_some() {
            let reliances = entry(&mut self.reliances, &record.topic).entry(record.partition).or_default();
            for (partition, end) in predecessors.ends.into_iter().filter(|end| passed.needs_offset(*end)) {
                let reliance = reliances.entry(partition).or_default();
                reliance.needed = reliance.needed.max(end);
            }
        }
        Ok(Some(record))
    }

    /// Opens the partitions whose predecessors are passed by now. Does nothing unless a poll is due.
    pub(super) async fn poll(&mut self, ids: &mut TopicIds) {
        if !self.client.has_closed_partitions() || Instant::now() < self.next_poll {
            return;
        }
        self.forget_after_rebalance();
        let began = Instant::now();

        let mut awaited = BTreeMap::<String, Vec<(i32, i64)>>::new();
        for (name, closed) in self.client.context().closed().iter() {
            entry(&mut awaited, &name.topic).extend(&closed.predecessors.ends);
        }
        let mut delay = POLL_INTERVAL;
        for (topic, ends) in awaited {
            if let Err(error) = self.survey(&topic, ends, ids).await {
                let error = telemetry::chain(&error);
                tracing::warn!(error, topic, "failed to check the predecessors of moved keys; retrying");
                delay = RETRY_INTERVAL;
            }
        }

        let open = self.take_passed(ids);
        self.client.resume(&open);
        self.next_poll =
            Instant::now() + (began.elapsed() * PAUSE_PER_POLL_TIME).clamp(delay, MAX_POLL_INTERVAL);
    }

    async fn survey(
        &mut self,
        topic: &str,
        awaited: Vec<(i32, i64)>,
        ids: &mut TopicIds,
    ) -> Result<(), PollError> {
        let logs = ids.group(&self.client.kafka, &self.client.options)?.survey(topic, None).await?;
        let stored = match &self.stored_offsets {
            Some(read) => Some(read(topic.to_owned(), ids.get(topic)).await?),
            None => None,
        };

        let stored_offset = |partition| match &stored {
            Some(offsets) => offsets.get(&partition).copied().unwrap_or_default(),
            None => i64::MAX,
        };
        entry(&mut self.passed, topic).update(&logs, stored_offset, awaited);
        Ok(())
    }

    /// Removes and returns the closed partitions that need not wait any longer. Logs the long waits of the others.
    fn take_passed(&mut self, ids: &TopicIds) -> Vec<TopicPartition> {
        let mut closed = self.client.context().closed();
        let open = closed.extract_if(.., |TopicPartition { topic, partition }, closed| {
            let unpassed = entry(&mut self.passed, topic).first_unpassed(&closed.predecessors.ends);
            // The topic's id may have been unknown when the record arrived.
            let unpassed = unpassed.filter(|_| closed.predecessors.is_of_topic(ids.get(topic)));
            if let Some((awaited_partition, awaited_offset)) = unpassed
                && closed.warn_at <= Instant::now()
            {
                closed.warn_at = Instant::now() + WARNING_INTERVAL;
                tracing::warn!(
                    topic,
                    partition,
                    offset = closed.offset,
                    awaited_partition,
                    awaited_offset,
                    "a moved key waits until the group has read its earlier partition; this partition is paused"
                );
            }
            unpassed.is_none()
        });
        open.map(|(name, _)| name).collect()
    }

    /// The ends that the transaction of `step` must verify.
    pub(super) fn unverified(&self, step: &Step) -> Vec<(i32, i64)> {
        let reliances = self.reliances.get(&step.topic).and_then(|topic| topic.get(&step.partition));
        let unverified = reliances.into_iter().flatten().filter(|(_, one)| one.needed > one.verified);
        unverified.map(|(partition, one)| (*partition, one.needed)).collect()
    }

    /// Call this once the database has committed `step`.
    pub(super) fn stepped(&mut self, step: &Step) {
        if step.to <= step.from && step.stamps.new.is_none() {
            return;
        }
        for (partition, end) in &step.predecessors {
            let reliances = entry(&mut self.reliances, &step.topic).entry(step.partition).or_default();
            reliances.entry(*partition).or_default().verified = *end;
        }
    }

    /// Call this at a rewind, which also discards every admitted record.
    pub(super) fn forget(&mut self) {
        self.passed.clear();
        self.reliances.clear();
    }

    /// An operator may have rewound the group while this member was out of it.
    fn forget_after_rebalance(&mut self) {
        let rebalances = self.client.context().rebalances.load(Relaxed);
        if std::mem::replace(&mut self.rebalances, rebalances) != rebalances {
            self.passed.clear();
            let partitions = self.reliances.values_mut().flat_map(BTreeMap::values_mut);
            partitions.flat_map(BTreeMap::values_mut).for_each(|reliance| reliance.verified = 0);
        }
    }
}

fn entry<'m, T: Default>(by_topic: &'m mut BTreeMap<String, T>, topic: &str) -> &'m mut T {
    by_topic.entry(topic.to_owned()).or_default()
}
