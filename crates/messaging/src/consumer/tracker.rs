//! Computes the steps of one member's transactions, and follows their results. `tracking.rs` explains the protocol.

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, UNIX_EPOCH},
};

use tokio::time::Instant;

use super::{
    client::Client,
    context::Partitions,
    gate::{Gate, StoredOffsets},
    topic_ids::TopicIds,
    tracking::Step,
    waiting::Waiting,
};
use crate::{Error, Offsets, Received, TopicPartition};

/// How often a member checks the offsets in its database. The check covers all of its partitions, also the idle ones.
const OFFSET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Where a member may have records that it has fetched, but not yet put into a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backlog {
    /// In its own buffer. The client's positions are then past those records.
    Buffered,
    /// In librdkafka's prefetch queue.
    Prefetched,
    Empty,
}

pub(super) struct Tracker<'a> {
    client: &'a Client,
    next_check: Instant,
    /// The partitions that were rewound, and whose new offsets are not committed yet.
    rewound: Partitions,
    /// The last stamp that the database has committed, for each partition with a held offset.
    stamps: BTreeMap<TopicPartition, i64>,
    topic_ids: TopicIds,
    gate: Gate<'a>,
}

impl<'a> Tracker<'a> {
    pub(super) fn new(client: &'a Client, stored_offsets: Option<StoredOffsets>) -> Self {
        Self {
            client,
            next_check: Instant::now(),
            rewound: Partitions::new(),
            stamps: BTreeMap::new(),
            topic_ids: TopicIds::default(),
            gate: Gate::new(client, stored_offsets),
        }
    }

    /// Returns the next record that may be applied. It is cancellation safe.
    pub(super) async fn receive(&mut self) -> Result<Option<Received>, Error> {
        let Some(record) = self.client.receive().await? else { return Ok(None) };
        self.gate.admit(record, &self.topic_ids)
    }

    /// See [`Gate::poll`].
    pub(super) async fn poll_gate(&mut self) {
        self.gate.poll(&mut self.topic_ids).await;
    }

    pub(super) fn is_check_due(&self) -> bool {
        self.next_check <= Instant::now() || !self.client.expected().unknown().is_empty()
    }

    pub(super) fn request_check(&mut self) {
        self.next_check = Instant::now();
    }

    pub(super) fn postpone_check(&mut self) {
        self.next_check = Instant::now() + OFFSET_CHECK_INTERVAL;
    }

    /// Whether a topic was recreated since this member's first batch. Call it before each batch.
    pub(super) async fn has_recreated_topic(&mut self) -> bool {
        self.topic_ids.have_changed(&self.client.kafka, &self.client.options).await
    }

    fn with_topic_ids(&self, mut steps: Vec<Step>) -> Vec<Step> {
        steps.iter_mut().for_each(|step| step.topic_id = self.topic_ids.get(&step.topic));
        steps
    }

    /// Whether another member may now own a waiting record, or a record that would have to queue behind it.
    pub(super) fn may_have_lost(&self, waiting: &Waiting) -> bool {
        !waiting.is_empty() && self.client.context().has_revocation.load(Relaxed)
    }

    /// Returns the steps of the transaction that applies `part`, which is a part of `batch`.
    pub(super) fn steps_to_apply(
        &self,
        part: &[&Received],
        batch: &[Received],
        waiting: &Waiting,
    ) -> Vec<Step> {
        self.steps_to(&waiting.offsets_past(part.iter().copied()), part, batch, waiting)
    }

    /// Returns the steps that pass `batch`, once each of its records is settled or waits.
    pub(super) fn steps_past(&self, batch: &[Received], waiting: &Waiting) -> Vec<Step> {
        self.steps_to(&waiting.offsets_past(batch), &[], batch, waiting)
    }

    fn steps_to(
        &self,
        next: &Offsets,
        applied: &[&Received],
        batch: &[Received],
        waiting: &Waiting,
    ) -> Vec<Step> {
        let mut steps = self.with_topic_ids(self.client.expected().steps_to(next));
        for step in &mut steps {
            if !self.client.expected().is_reset(&step.topic, step.partition) {
                let log_start = self.client.log_start(&step.topic, step.partition).unwrap_or_default();
                step.gap = step.find_gap(log_start, waiting.read_offset(&step.topic, step.partition), batch);
            }
            self.stop_at_held_offset(step, applied, waiting);
            step.predecessors = self.gate.unverified(step);
        }
        steps
    }

    /// Returns the steps of an offset check that passes no further offset.
    pub(super) fn unchanged_checks(&self) -> Vec<Step> {
        self.with_topic_ids(self.client.expected().checks(&Offsets::default()))
    }

    /// Returns the steps of an offset check. They also pass the transaction markers and gaps that no record follows.
    /// Call this only when every collected record is settled or waits.
    pub(super) fn checks(&self, waiting: &Waiting, backlog: Backlog) -> Vec<Step> {
        let positions =
            if backlog == Backlog::Buffered { Offsets::default() } else { self.client.positions() };
        let mut steps = self.with_topic_ids(self.client.expected().checks(&positions));
        for step in &mut steps {
            if backlog != Backlog::Buffered && !self.client.expected().is_reset(&step.topic, step.partition) {
                let log_start = self.client.log_start(&step.topic, step.partition).unwrap_or_default();
                step.to = step.to.max(positions.get(&step.topic, step.partition));
                // A busy member may still have the deleted records in its prefetch queue.
                if backlog == Backlog::Empty {
                    step.to = step.to.max(log_start);
                }
                step.gap = step.find_gap(log_start, waiting.read_offset(&step.topic, step.partition), &[]);
            }
            self.stop_at_held_offset(step, &[], waiting);
        }
        steps
    }

    /// Keeps `step` from passing a record that still waits once the records `applied` are committed.
    fn stop_at_held_offset(&self, step: &mut Step, applied: &[&Received], waiting: &Waiting) {
        step.stamps.expected = self.stamps.get(&partition_of(step)).copied();
        if let Some(held) = waiting.held_offset(&step.topic, step.partition, applied) {
            step.to = step.to.min(held);
            step.stamps.new = Some(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64);
        }
    }

    /// Updates the expected offsets after the database has committed the offset changes in `steps`.
    pub(super) fn stepped(&mut self, steps: &[Step]) {
        self.stamped(steps);
        for step in steps {
            self.client.expected().set(&step.topic, step.partition, step.to);
            self.gate.stepped(step);
        }
    }

    fn stamped(&mut self, steps: &[Step]) {
        for step in steps {
            match step.stamps.new {
                Some(stamp) => self.stamps.insert(partition_of(step), stamp),
                None => self.stamps.remove(&partition_of(step)),
            };
        }
    }

    /// Starts to track the partitions whose committed offsets an offset check has just copied to the database.
    ///
    /// The committed offsets lack [`METADATA`](crate::offsets::METADATA), so this commits them again. librdkafka
    /// commits only offsets that have changed. On an idle partition the metadata would stay missing, and the next
    /// member would not notice a restore.
    pub(super) async fn track_checked(&mut self, steps: &[Step]) {
        let untracked =
            steps.iter().filter(|step| self.client.expected().is_untracked(&step.topic, step.partition));
        let offsets = untracked.map(|step| (step.topic.as_str(), step.partition, step.to)).collect();
        match self.client.commit(offsets).await {
            Ok(()) => {
                self.stepped(steps);
                // Store the unchanged offsets too. A rewind drops the stored ones, even if their commit has failed.
                self.store_steps(steps);
            }
            Err(error) => {
                // The database has committed the stamps all the same.
                self.stamped(steps);
                tracing::warn!(error = telemetry::chain(&error), "the next offset check will commit again");
            }
        }
        // A slow commit must not make the next check due at once, or no records would be read.
        self.postpone_check();
    }

    /// Commits the offsets to which [`Self::rewind`] has rewound, if that is still to be done.
    ///
    /// Without this commit, a member that starts after a crash would rewind again, to the database's new offset. That
    /// offset can lie past a blocked record whose dead letter was not written yet.
    ///
    /// Call this only once records arrive again. A rewind makes librdkafka commit the old offsets, and librdkafka
    /// resumes fetching only after that commit. The old offsets can then no longer overwrite the new ones.
    pub(super) async fn commit_rewind(&mut self) -> Result<(), Error> {
        let still_assigned = self.rewound.iter().filter_map(|(topic, partition)| {
            Some((topic.as_str(), *partition, self.client.expected().get(topic, *partition)?))
        });
        self.client.commit(still_assigned.collect()).await?;
        self.rewound.clear();
        Ok(())
    }

    /// Rewinds each partition in `offsets` to the given offset. The caller has read these offsets from the database.
    /// All other partitions resume at their first record that is not settled.
    pub(super) async fn rewind(&mut self, offsets: &Offsets) -> Result<(), Error> {
        for (topic, partition, offset) in offsets.iter() {
            tracing::warn!(
                topic,
                partition,
                offset,
                "the database has lost applied events, or the topic was recreated; reading again"
            );
            self.client.expected().set(topic, partition, offset);
            self.rewound.insert((topic.to_owned(), partition));
            let log_start = self.client.fetch_log_start(topic, partition).await?;
            if let Some(oldest) = log_start.filter(|oldest| *oldest > offset) {
                tracing::error!(
                    topic,
                    partition,
                    offset,
                    oldest,
                    "Kafka has deleted the first of these records"
                );
            }
        }
        self.stamps.clear();
        self.gate.forget();
        // Another member may have stored a newer topic id, which this one must not overwrite.
        self.topic_ids.expire();
        self.request_check();
        self.client.reassign(|_, _| true).map_err(Error::kafka("failed to rewind the partitions"))
    }

    /// Every record that `steps` pass must be settled.
    pub(super) fn store_steps(&self, steps: &[Step]) {
        self.client.store_offsets(
            &steps.iter().map(|step| (step.topic.as_str(), step.partition, step.to)).collect(),
        );
    }
}

fn partition_of(step: &Step) -> TopicPartition {
    TopicPartition { topic: step.topic.clone(), partition: step.partition }
}
