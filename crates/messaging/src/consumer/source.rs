//! One member of a consumer group. The member collects records into batches and stores their offsets.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, MutexGuard, OnceLock, atomic::Ordering::Relaxed},
    time::{Duration, UNIX_EPOCH},
};

use futures::FutureExt;
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer as _, StreamConsumer},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{Error, KafkaOptions, Offsets, login::Login, native, survey::TopicPartition, verbatim::Verbatim};

use super::{
    ConsumeMode, ConsumerOptions, Step, backoff,
    context::{LastingError, MemberContext, Partitions},
    topic_ids::TopicIds,
    tracking::{ExpectedOffsets, METADATA},
    waiting::{RETRY_BURST, Waiting},
};

/// How long a member waits for a record before it checks whether it has reached the end of its partitions.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const WATERMARK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a tracked member (one that also stores its offsets in the database) checks those stored offsets. The check
/// covers all of the member's partitions, including the idle ones.
const OFFSET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// After a batch's first record, a member waits `WAIT_PER_RECORD * (average batch size - QUIET_BATCH)` for more
/// records, up to `batch_wait_ms`. A lightly loaded consumer therefore does not wait, and a busy one spreads the cost
/// of a transaction over more records.
const WAIT_PER_RECORD: Duration = Duration::from_millis(3);
const QUIET_BATCH: f32 = 2.0;

/// librdkafka reports only once that the ACLs deny a topic, and never that they allow it again. A manual member is
/// therefore replaced after this time. Its successor reports the denial until it has had as long to meet it itself.
const DENIAL_CHECK: Duration = Duration::from_secs(15);

/// A record ends only an error that has stopped repeating, because it may come from another partition.
const ERROR_REPEATS_WITHIN: Duration = Duration::from_secs(15);

const LASTING_ERRORS: [RDKafkaErrorCode; 7] = [
    RDKafkaErrorCode::GroupAuthorizationFailed,
    RDKafkaErrorCode::InconsistentGroupProtocol,
    RDKafkaErrorCode::InvalidSessionTimeout,
    RDKafkaErrorCode::GroupMaxSizeReached,
    RDKafkaErrorCode::BadCompression,
    RDKafkaErrorCode::BadMessage,
    RDKafkaErrorCode::NotImplemented,
];

pub(super) enum Collected {
    Records(Vec<Verbatim>),
    /// A retry is due, and no new record is ready.
    Nothing,
    End,
}

pub(super) struct Source {
    pub(super) inner: Arc<StreamConsumer<MemberContext>>,
    kafka: KafkaOptions,
    login: Login,
    options: ConsumerOptions,
    /// Records that arrived during a retry delay. They start the next batch.
    buffered: VecDeque<Verbatim>,
    /// A moving average of the records per batch. It is `None` before the first batch.
    recent_batch_size: Option<f32>,
    /// Whether the offsets are stored in the database too. See `tracking.rs`.
    pub(super) is_tracked: bool,
    next_offset_check: Instant,
    /// Whether the latest wait for a record timed out, which shows that no prefetched records are left.
    is_idle: bool,
    /// The partitions that were rewound, and whose new offsets are not committed yet.
    rewound: Partitions,
    /// The last stamp that the database has committed, for each partition with a held offset.
    stamps: BTreeMap<TopicPartition, i64>,
    topic_ids: TopicIds,
    denied_at: OnceLock<Instant>,
    presumed_denied_until: Option<Instant>,
}

impl Source {
    pub(super) fn new(kafka: &KafkaOptions, options: &ConsumerOptions, name: &str) -> Result<Self, Error> {
        let mut login = Login::of(kafka);
        let mut config = kafka.long_lived_client(name);
        config
            .set("group.id", &options.group)
            // Store an offset only after its record is applied or dead-lettered, and let librdkafka commit the stored
            // offsets. librdkafka retries a failed commit, and also commits before a partition is revoked and at close.
            // Committing manually would have two problems. A commit that failed during a rebalance would be lost, and a
            // late commit could rewind a partition that another member now owns.
            .set("enable.auto.offset.store", "false")
            .set("enable.auto.commit", "true")
            // Commit only once a second, because commits and heartbeats share a connection. If commits came faster than
            // a busy cluster replicates them, the heartbeats would queue behind them until the member's group session
            // timed out.
            .set("auto.commit.interval.ms", "1000")
            .set("auto.offset.reset", "earliest")
            .set("partition.assignment.strategy", "cooperative-sticky")
            // Shorten the session timeout from its default of 45 s, because a killed member's partitions go unread
            // until its session expires.
            .set("session.timeout.ms", "10000")
            .set("heartbeat.interval.ms", "3000")
            .set("isolation.level", "read_committed")
            .set("check.crcs", "true")
            // Keep the prefetch queue and the fetch size small to limit memory, because fetched data is many times
            // larger once it is decompressed. The limits are checked before a fetch, so a record that exceeds them
            // still arrives. librdkafka stops fetching for `fetch.queue.backoff.ms` when the queue is full. Keep that
            // pause short, or the small queue would run empty.
            .set("queued.max.messages.kbytes", "1024")
            .set("fetch.message.max.bytes", "32768")
            .set("fetch.queue.backoff.ms", "5")
            .set("fetch.wait.max.ms", "100")
            // With the default, a new partition would go unread for five minutes.
            .set("topic.metadata.refresh.interval.ms", "20000")
            .set("metadata.max.age.ms", "900000")
            .set("statistics.interval.ms", "5000");
        let inner = kafka.with_overrides(config).create_with_context(MemberContext::new(name));
        let inner: StreamConsumer<_> = inner.map_err(Error::kafka("failed to create a consumer"))?;
        login.apply(inner.client());
        let topics: Vec<&str> = options.topics.iter().map(String::as_str).collect();
        inner.subscribe(&topics).map_err(Error::kafka("failed to subscribe"))?;
        Ok(Self {
            inner: Arc::new(inner),
            kafka: kafka.clone(),
            login,
            options: options.clone(),
            buffered: VecDeque::new(),
            recent_batch_size: None,
            is_tracked: false,
            next_offset_check: Instant::now(),
            is_idle: false,
            rewound: Partitions::new(),
            stamps: BTreeMap::new(),
            topic_ids: TopicIds::default(),
            denied_at: OnceLock::new(),
            presumed_denied_until: None,
        })
    }

    /// Keeps the client's password or token up to date. Completes when the member must be replaced, because its
    /// certificates have changed.
    pub(super) fn until_outdated(&self) -> impl Future<Output = ()> + use<> {
        let (inner, kafka, login) = (Arc::clone(&self.inner), self.kafka.clone(), self.login.clone());
        async move {
            let mut certificates = login.clone();
            tokio::select! {
                () = certificates.until_new_certificates(&kafka) => {}
                never = login.follow(inner.client()) => match never {},
            }
        }
    }

    /// Leaves the group, and joins it again with a new client. Returns `None` if `shutdown` comes first.
    pub(super) async fn replace(self, shutdown: &CancellationToken) -> Option<Self> {
        let (kafka, options, is_tracked) = (self.kafka.clone(), self.options.clone(), self.is_tracked);
        let name = self.inner.context().group.clone();
        let presumed_denied_until = self.denied_at.get().map(|_| Instant::now() + DENIAL_CHECK);
        self.leave().await;
        for delay in backoff().take_while(|_| !shutdown.is_cancelled()) {
            match Self::new(&kafka, &options, &name) {
                Ok(source) => return Some(Self { is_tracked, presumed_denied_until, ..source }),
                Err(error) => tracing::warn!(error = telemetry::chain(&error), "failed to rejoin; retrying"),
            }
            shutdown.run_until_cancelled(tokio::time::sleep(delay)).await;
        }
        None
    }

    /// Waits for the next batch. Returns an empty batch to signal that the offsets in the database are due to be
    /// checked.
    pub(super) async fn collect(
        &mut self,
        mode: ConsumeMode,
        waiting: &Waiting,
        shutdown: &CancellationToken,
    ) -> Result<Collected, Error> {
        let retry_at = waiting.next_due().map(Instant::from_std);
        // A full member runs no offset checks either. Its stamps then age, and the console shows it as stopped.
        if let Some(retry_at) = retry_at.filter(|_| waiting.is_full()) {
            let delay = retry_at.saturating_duration_since(Instant::now()).max(RETRY_BURST);
            return Ok(if self.wait(delay, shutdown).await? { Collected::End } else { Collected::Nothing });
        }

        let first = loop {
            if waiting.is_empty() && self.buffered.is_empty() {
                self.inner.context().has_revocation.store(false, Relaxed);
            }
            self.reassign_stalled_partitions();
            if self.is_offset_check_due() {
                self.next_offset_check = Instant::now() + OFFSET_CHECK_INTERVAL;
                return Ok(if shutdown.is_cancelled() {
                    Collected::End
                } else {
                    Collected::Records(Vec::new())
                });
            }
            if let Some(record) = self.buffered.pop_front() {
                break record;
            }
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(Collected::End),
                record = self.receive() => if let Some(record) = record? { break record },
                () = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    return Ok(Collected::Nothing);
                }
                () = tokio::time::sleep(IDLE_CHECK_INTERVAL) => {
                    self.recent_batch_size = self.recent_batch_size.and(Some(0.0));
                    self.is_idle = true;
                    if mode == ConsumeMode::UntilIdle && !self.is_offset_check_due() && self.at_end().await? {
                        let unchanged = self.with_topic_ids(self.expected().checks());
                        if self.checks(waiting) == unchanged {
                            return Ok(Collected::End);
                        }
                        // Pass trailing markers first. Once they expire, the next run would take them for a gap.
                        self.next_offset_check = Instant::now();
                    }
                }
            }
        };
        self.is_idle = false;

        let mut records = vec![first];
        let wait = self
            .recent_batch_size
            .map_or(Duration::MAX, |size| WAIT_PER_RECORD.mul_f32((size - QUIET_BATCH).max(0.0)));
        let wait = wait.min(Duration::from_millis(self.options.batch_wait_ms));
        let until = Instant::now() + wait;
        while records.len() < self.options.batch_max_records {
            if let Some(record) = self.buffered.pop_front() {
                records.push(record);
                continue;
            }
            // If there is no time to wait, poll once without a timer. Even a zero timeout can take a millisecond.
            let next = match wait {
                Duration::ZERO => self.receive().now_or_never(),
                _ => tokio::time::timeout_at(until, self.receive()).await.ok(),
            };
            let Some(record) = next else { break };
            records.extend(record?);
        }
        self.recent_batch_size =
            Some(0.75 * self.recent_batch_size.unwrap_or(0.0) + 0.25 * records.len() as f32);
        Ok(Collected::Records(records))
    }

    /// Waits for `delay` with the partitions paused. Keeps polling Kafka, so that the consumer group does not revoke
    /// the partitions. Returns true if shutdown interrupted the wait.
    pub(super) async fn wait(
        &mut self,
        delay: Duration,
        shutdown: &CancellationToken,
    ) -> Result<bool, Error> {
        self.set_paused(true);
        let until = Instant::now() + delay;
        let stopped = loop {
            tokio::select! {
                () = shutdown.cancelled() => break true,
                () = tokio::time::sleep_until(until) => break false,
                record = self.receive() => {
                    let record = record?;
                    self.buffered.extend(record);
                    // The record may come from a partition that was assigned during the wait. Pause it too.
                    self.set_paused(true);
                }
            }
        };
        self.set_paused(false);
        Ok(stopped)
    }

    /// Hands offsets to librdkafka, which commits them later. The records before them must have been applied or
    /// dead-lettered. Skips partitions that another member now owns. A failed commit is harmless, because the inbox
    /// skips the redelivered records.
    pub(super) fn store_offsets(&self, next_offsets: &Offsets) {
        for (topic, partition, next_offset) in next_offsets.iter() {
            let mut list = TopicPartitionList::new();
            let mut element = list.add_partition(topic, partition);
            if self.is_tracked {
                element.set_metadata(METADATA);
            }
            if let Err(error) =
                element.set_offset(Offset::Offset(next_offset)).and_then(|()| self.inner.store_offsets(&list))
            {
                tracing::debug!(
                    %error, topic, partition,
                    "offset not committed: the partition is assigned to another group member"
                );
            }
        }
    }

    /// Every record that `steps` pass must be settled.
    pub(super) fn store_steps(&self, steps: &[Step]) {
        self.store_offsets(
            &steps.iter().map(|step| (step.topic.as_str(), step.partition, step.to)).collect(),
        );
    }

    /// The offsets that this member expects to find stored in the database. They are known only if `is_tracked` is set.
    pub(super) fn expected(&self) -> MutexGuard<'_, ExpectedOffsets> {
        self.inner.context().expected()
    }

    fn is_offset_check_due(&self) -> bool {
        self.is_tracked && (self.next_offset_check <= Instant::now() || !self.expected().unknown().is_empty())
    }

    /// Fetches the committed offsets of newly assigned partitions from Kafka, and schedules a comparison with the
    /// offsets in the database. Does nothing unless `is_tracked` is set.
    pub(super) async fn fetch_expected_offsets(&mut self) -> Result<(), Error> {
        let unknown = if self.is_tracked { self.expected().unknown() } else { Vec::new() };
        if unknown.is_empty() {
            return Ok(());
        }
        let (inner, partitions) = (Arc::clone(&self.inner), unknown.clone());
        let fetch = move || {
            let mut list = TopicPartitionList::new();
            for (topic, partition) in &partitions {
                list.add_partition(topic, *partition);
            }
            let committed = inner.committed_offsets(list, WATERMARK_TIMEOUT)?;
            committed.elements().iter().try_for_each(|element| element.error())?;
            Ok(committed)
        };
        let committed =
            tokio::task::spawn_blocking(fetch).await?.map_err(Error::kafka("failed to fetch offsets"))?;
        // A buffered record may date from an earlier assignment, and another member may have rewound its partition
        // since then. Read such a partition again from its committed offset, so that the record overtakes nothing.
        let is_new = |topic: &str, partition| unknown.contains(&(topic.to_owned(), partition));
        if self.buffered.iter().any(|record| is_new(&record.topic, record.partition)) {
            self.reassign(is_new).map_err(Error::kafka("failed to restart new partitions"))?;
            self.buffered.retain(|record| !is_new(&record.topic, record.partition));
        }
        self.expected().set_committed(&committed);
        self.is_idle = false;
        self.next_offset_check = Instant::now();
        Ok(())
    }

    /// Whether a topic was recreated since this member's first batch. Call it before each batch.
    pub(super) async fn has_recreated_topic(&mut self) -> bool {
        self.topic_ids.have_changed(&self.kafka, &self.options).await
    }

    fn with_topic_ids(&self, mut steps: Vec<Step>) -> Vec<Step> {
        steps.iter_mut().for_each(|step| step.topic_id = self.topic_ids.get(&step.topic));
        steps
    }

    /// Whether another member may now own a waiting record, or one that would have to queue behind it.
    pub(super) fn may_have_lost(&self, waiting: &Waiting) -> bool {
        !waiting.is_empty() && self.inner.context().has_revocation.load(Relaxed)
    }

    /// Returns the steps of the transaction that applies `part`, which is a part of `batch`.
    pub(super) fn steps_to_apply(
        &self,
        part: &[&Verbatim],
        batch: &[Verbatim],
        waiting: &Waiting,
    ) -> Vec<Step> {
        self.steps_to(&waiting.offsets_past(part.iter().copied()), part, batch, waiting)
    }

    /// Returns the steps that pass `batch`, once each of its records is settled or waits.
    pub(super) fn steps_past(&self, batch: &[Verbatim], waiting: &Waiting) -> Vec<Step> {
        self.steps_to(&waiting.offsets_past(batch), &[], batch, waiting)
    }

    fn steps_to(
        &self,
        next: &Offsets,
        applied: &[&Verbatim],
        batch: &[Verbatim],
        waiting: &Waiting,
    ) -> Vec<Step> {
        let mut steps = self.with_topic_ids(self.expected().steps_to(next));
        for step in &mut steps {
            if !self.expected().is_reset(&step.topic, step.partition) {
                let log_start = self.log_start(&step.topic, step.partition).unwrap_or_default();
                step.gap = step.find_gap(log_start, waiting.read_offset(&step.topic, step.partition), batch);
            }
            self.stop_at_held_offset(step, applied, waiting);
        }
        steps
    }

    /// Returns the steps of an offset check. They also pass the transaction markers and gaps that no record follows.
    /// Call this only when every collected record is settled or waits.
    pub(super) fn checks(&self, waiting: &Waiting) -> Vec<Step> {
        let mut steps = self.with_topic_ids(self.expected().checks());
        let positions = self.positions();
        for step in &mut steps {
            if self.buffered.is_empty() && !self.expected().is_untracked(&step.topic, step.partition) {
                let log_start = self.log_start(&step.topic, step.partition).unwrap_or_default();
                step.to = step.to.max(positions.get(&step.topic, step.partition));
                // A busy member may still have the deleted records in its prefetch queue.
                if self.is_idle {
                    step.to = step.to.max(log_start);
                }
                step.gap = step.find_gap(log_start, waiting.read_offset(&step.topic, step.partition), &[]);
            }
            self.stop_at_held_offset(step, &[], waiting);
        }
        steps
    }

    /// Keeps `step` from passing a record that still waits once the records `applied` are committed.
    fn stop_at_held_offset(&self, step: &mut Step, applied: &[&Verbatim], waiting: &Waiting) {
        step.stamps.expected = self.stamps.get(&partition_of(step)).copied();
        if let Some(held) = waiting.held_offset(&step.topic, step.partition, applied) {
            step.to = step.to.min(held);
            step.stamps.new = Some(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64);
        }
    }

    /// Updates the expected offsets after the database has committed the offset changes in `steps`.
    pub(super) fn stepped(&mut self, steps: &[Step]) {
        self.stamped(steps);
        steps.iter().for_each(|step| self.expected().set(&step.topic, step.partition, step.to));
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
    /// Those offsets lack [`METADATA`], so this commits them again. librdkafka commits only offsets that have changed.
    /// On an idle partition the metadata would stay missing, and the next member would not notice a restore.
    pub(super) async fn track_checked(&mut self, steps: &[Step]) {
        let untracked = steps.iter().filter(|step| self.expected().is_untracked(&step.topic, step.partition));
        let offsets = untracked.map(|step| (step.topic.as_str(), step.partition, step.to)).collect();
        match self.commit(offsets).await {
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
        self.next_offset_check = Instant::now() + OFFSET_CHECK_INTERVAL;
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
            Some((topic.as_str(), *partition, self.expected().get(topic, *partition)?))
        });
        self.commit(still_assigned.collect()).await?;
        self.rewound.clear();
        Ok(())
    }

    /// Commits `offsets` with [`METADATA`], and waits for the result.
    async fn commit(&self, offsets: Offsets) -> Result<(), Error> {
        if offsets == Offsets::default() {
            return Ok(());
        }
        let inner = Arc::clone(&self.inner);
        let commit = move || {
            let mut list = TopicPartitionList::new();
            for (topic, partition, offset) in offsets.iter() {
                let mut element = list.add_partition(topic, partition);
                element.set_metadata(METADATA);
                element.set_offset(Offset::Offset(offset))?;
            }
            inner.commit(&list, CommitMode::Sync)
        };
        tokio::task::spawn_blocking(commit).await?.map_err(Error::kafka("failed to commit offsets"))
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
            self.expected().set(topic, partition, offset);
            self.rewound.insert((topic.to_owned(), partition));
            let (inner, name) = (Arc::clone(&self.inner), topic.to_owned());
            let range = tokio::task::spawn_blocking(move || {
                inner.fetch_watermarks(&name, partition, WATERMARK_TIMEOUT)
            });
            if let Some((oldest, _)) = range.await?.ok().filter(|(oldest, _)| *oldest > offset) {
                tracing::error!(
                    topic,
                    partition,
                    offset,
                    oldest,
                    "Kafka has deleted the first of these records"
                );
            }
        }
        self.buffered.clear();
        self.stamps.clear();
        // Another member may have stored a newer topic id, which this one must not overwrite.
        self.topic_ids.expire();
        self.next_offset_check = Instant::now();
        self.reassign(|_, _| true).map_err(Error::kafka("failed to rewind the partitions"))
    }

    /// Commits the stored offsets synchronously, then leaves the group.
    pub(super) async fn leave(self) {
        let inner = self.inner;
        let closing = tokio::task::spawn_blocking(move || {
            if let Err(error) = inner.commit_consumer_state(CommitMode::Sync) {
                tracing::debug!(%error, "failed to commit offsets at shutdown");
            }
            drop(inner);
        });
        if closing.await.is_err() {
            tracing::warn!("the consumer panicked while closing");
        }
    }

    /// The number of rebalances that have changed this member's partitions.
    pub(super) fn rebalances(&self) -> usize {
        self.inner.context().rebalances.load(Relaxed)
    }

    /// Returns the current error if only an operator can fix it.
    pub(super) fn lasting_error(&self) -> Option<String> {
        if self.denied_at.get().is_some() || self.presumed_denied_until > Some(Instant::now()) {
            return Some(RDKafkaErrorCode::TopicAuthorizationFailed.to_string());
        }
        let error = (*self.inner.context().lasting_error())?;
        let has_ended = error.has_record_since && error.at.elapsed() > ERROR_REPEATS_WITHIN;
        (!has_ended).then(|| error.code.to_string())
    }

    pub(super) fn is_denial_check_due(&self) -> bool {
        self.denied_at.get().is_some_and(|denied_at| denied_at.elapsed() > DENIAL_CHECK)
    }

    /// The offset after each partition's last received record or transaction marker. [`Self::reassign`] resets it.
    pub(super) fn positions(&self) -> Offsets {
        let list = self.inner.position().unwrap_or_default();
        let elements = list.elements();
        let known = elements.iter().filter_map(|element| match element.offset() {
            Offset::Offset(offset) => Some((element.topic(), element.partition(), offset)),
            _ => None,
        });
        known.collect()
    }

    pub(super) fn log_start(&self, topic: &str, partition: i32) -> Option<i64> {
        native::fetched_log_start(self.inner.client(), topic, partition)
    }

    pub(super) async fn receive(&self) -> Result<Option<Verbatim>, Error> {
        self.probe_coordinator_during_slow_join();

        let context = self.inner.context();
        match self.inner.recv().await {
            Ok(message) => {
                if let Some(error) = context.lasting_error().as_mut() {
                    error.has_record_since = true;
                }
                Ok(Some(Verbatim::from_message(&message)))
            }
            Err(error) => {
                if error.rdkafka_error_code() == Some(RDKafkaErrorCode::TopicAuthorizationFailed) {
                    self.denied_at.get_or_init(Instant::now);
                }
                if let Some(code) = error.rdkafka_error_code().filter(|code| LASTING_ERRORS.contains(code)) {
                    *context.lasting_error() =
                        Some(LastingError { code, at: std::time::Instant::now(), has_record_since: false });
                }
                if let Some((_, reason)) = self.inner.client().fatal_error() {
                    tracing::error!(reason, "fatal Kafka consumer error");
                    return Err(Error::Kafka { context: "failed to consume", source: error });
                }
                if let Some(times) = crate::client_log::CONNECTION_FAILURES.count(&error.to_string()) {
                    tracing::warn!(%error, times, "Kafka consumer error");
                }
                Ok(None)
            }
        }
    }

    /// librdkafka waits `max.poll.interval.ms` for a JoinGroup response, and sends no heartbeats meanwhile. It would
    /// therefore keep a silent connection for five minutes. Another request times out after `socket.timeout.ms`, and
    /// makes librdkafka reconnect and join again.
    fn probe_coordinator_during_slow_join(&self) {
        if let Some(topic) = self.options.topics.first()
            && self.inner.context().take_slow_join()
        {
            let mut list = TopicPartitionList::new();
            list.add_partition(topic, 0);
            // With a zero timeout, the call sends the request and does not block.
            let _unanswered = self.inner.committed_offsets(list, Duration::ZERO);
        }
    }

    /// Restarts fetching for the partitions that this member owns but is not fetching. It does so by unassigning and
    /// reassigning them. This works around librdkafka issue 5586: librdkafka requests a partition's committed offset
    /// only once. If the group coordinator moves during that request, librdkafka never fetches the partition.
    fn reassign_stalled_partitions(&self) {
        let stalled = self.inner.context().take_stalled();
        if stalled.is_empty() {
            return;
        }
        tracing::warn!(partitions = ?stalled, "assigned partitions are not being fetched; reassigning them");
        if let Err(error) = self.reassign(|topic, partition| stalled.contains(&(topic.to_owned(), partition)))
        {
            tracing::warn!(%error, "failed to reassign partitions");
        }
    }

    /// Restarts fetching for the selected partitions. Each starts at the offset that the database is expected to hold,
    /// or at the group's committed offset if there is no expected offset.
    pub(super) fn reassign(&self, is_selected: impl Fn(&str, i32) -> bool) -> KafkaResult<()> {
        let mut list = TopicPartitionList::new();
        for element in self.inner.assignment()?.elements() {
            let (topic, partition) = (element.topic(), element.partition());
            if is_selected(topic, partition) {
                let offset = self.expected().get(topic, partition).map_or(Offset::Invalid, Offset::Offset);
                list.add_partition_offset(topic, partition, offset)?;
            }
        }
        self.inner.incremental_unassign(&list).and_then(|()| self.inner.incremental_assign(&list))
    }

    fn set_paused(&self, paused: bool) {
        let result = self
            .inner
            .assignment()
            .and_then(|list| if paused { self.inner.pause(&list) } else { self.inner.resume(&list) });
        if let Err(error) = result {
            tracing::warn!(%error, paused, "failed to pause or resume partitions");
        }
    }

    /// Whether every assigned partition has been read to its end. Returns false while no partition is assigned.
    async fn at_end(&self) -> Result<bool, Error> {
        let inner = Arc::clone(&self.inner);
        let checked = tokio::task::spawn_blocking(move || at_end(&inner)).await?;
        Ok(checked.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to check whether the consumer has reached the end of the topic");
            false
        }))
    }
}

fn partition_of(step: &Step) -> TopicPartition {
    TopicPartition { topic: step.topic.clone(), partition: step.partition }
}

fn at_end(consumer: &StreamConsumer<MemberContext>) -> Result<bool, KafkaError> {
    let assignment = consumer.assignment()?;
    if assignment.count() == 0 {
        return Ok(false);
    }
    let read = consumer.position()?;
    let committed = consumer.committed_offsets(assignment.clone(), WATERMARK_TIMEOUT)?;
    for element in assignment.elements() {
        let (topic, partition) = (element.topic(), element.partition());
        let (low, high) = consumer.fetch_watermarks(topic, partition, WATERMARK_TIMEOUT)?;
        let in_list = |list: &TopicPartitionList| match list.find_partition(topic, partition)?.offset() {
            Offset::Offset(offset) => Some(offset),
            _ => None,
        };
        // Prefer the expected offset to the committed one. After a rewind, the committed offset is ahead of the next
        // record to apply, so the partition could wrongly appear to be finished.
        let expected = consumer.context().expected().get(topic, partition);
        let offset = in_list(&read).or(expected).or_else(|| in_list(&committed));
        if offset.unwrap_or(low).max(low) < high {
            return Ok(false);
        }
    }
    Ok(true)
}
