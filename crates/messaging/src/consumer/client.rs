//! The librdkafka client of one group member: its settings, its errors, and its requests.

use std::{
    future::pending,
    sync::{Arc, MutexGuard, OnceLock},
    time::Duration,
};

use rdkafka::{
    Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{CommitMode, Consumer as _, StreamConsumer},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    client_id,
    context::{LastingError, MemberContext},
    gate::Closed,
    options::ConsumerOptions,
    retry::backoff,
    tracking::ExpectedOffsets,
};
use crate::{
    Error, KafkaOptions, Offsets, Received, TopicPartition, login::Login, native, offsets::METADATA,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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

pub(super) struct Client {
    pub(super) inner: Arc<StreamConsumer<MemberContext>>,
    pub(super) kafka: KafkaOptions,
    pub(super) options: ConsumerOptions,
    login: Login,
    denied_at: OnceLock<Instant>,
    presumed_denied_until: Option<Instant>,
}

impl Client {
    pub(super) fn new(kafka: &KafkaOptions, options: &ConsumerOptions, name: &str) -> Result<Self, Error> {
        let mut login = Login::of(kafka);
        let mut config = kafka.long_lived_client(&client_id(name));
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
            // A member learns of a rebalance from a heartbeat. The others commit nothing until it has joined too.
            .set("heartbeat.interval.ms", "1000")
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
            // librdkafka notices added partitions only in this periodic request for the subscribed topics. Kafka is
            // sure to rebalance only when the group's leader joins again, and any member can be the leader.
            .set("topic.metadata.refresh.interval.ms", "1000")
            .set("metadata.max.age.ms", "900000")
            .set("statistics.interval.ms", "5000");
        let mut config = kafka.with_overrides(config);

        // `FetchedIds` reads this debug context, which has about one line per partition and metadata refresh.
        let debug = config.get("debug").map_or("metadata".to_owned(), |others| format!("metadata,{others}"));
        config.set("debug", debug).set_log_level(RDKafkaLogLevel::Debug);

        let inner = config.create_with_context(MemberContext::new(name));
        let inner: StreamConsumer<_> = inner.map_err(Error::kafka("failed to create a consumer"))?;
        login.apply(inner.client());
        let topics: Vec<&str> = options.topics.iter().map(String::as_str).collect();
        inner.subscribe(&topics).map_err(Error::kafka("failed to subscribe"))?;
        Ok(Self {
            inner: Arc::new(inner),
            kafka: kafka.clone(),
            login,
            options: options.clone(),
            denied_at: OnceLock::new(),
            presumed_denied_until: None,
        })
    }

    /// Keeps the client's password or token up to date. Completes when the member must be replaced, because its
    /// certificates have changed or one of its topics was recreated.
    pub(super) fn until_outdated(&self) -> impl Future<Output = ()> + use<> {
        let (inner, kafka, login) = (Arc::clone(&self.inner), self.kafka.clone(), self.login.clone());
        async move {
            let mut certificates = login.clone();
            tokio::select! {
                () = certificates.until_new_certificates(&kafka) => {}
                () = inner.context().fetched_ids.outdated.cancelled() => {}
                never = login.follow(inner.client()) => match never {},
            }
        }
    }

    /// Leaves the group, and joins it again with a new client. Returns `None` if `shutdown` is cancelled meanwhile.
    pub(super) async fn replace(self, shutdown: &CancellationToken) -> Option<Self> {
        let kafka = self.kafka.clone();
        let options = self.options.clone();
        let name = self.inner.context().group.clone();
        let presumed_denied_until = self.denied_at.get().map(|_| Instant::now() + DENIAL_CHECK);
        self.leave().await;
        for delay in backoff().take_while(|_| !shutdown.is_cancelled()) {
            match Self::new(&kafka, &options, &name) {
                Ok(client) => return Some(Self { presumed_denied_until, ..client }),
                Err(error) => tracing::warn!(error = telemetry::chain(&error), "failed to rejoin; retrying"),
            }
            shutdown.run_until_cancelled(tokio::time::sleep(delay)).await;
        }
        None
    }

    /// Hands offsets to librdkafka, which commits them later. The records before them must have been applied or
    /// dead-lettered. Skips partitions that another member now owns. A failed commit is harmless, because the inbox
    /// skips the redelivered records.
    pub(super) fn store_offsets(&self, next_offsets: &Offsets) {
        for (topic, partition, next_offset) in next_offsets.iter() {
            let list = commit_list([(topic, partition, next_offset)]);
            if let Err(error) = list.and_then(|list| self.inner.store_offsets(&list)) {
                tracing::debug!(
                    %error, topic, partition,
                    "offset not committed: the partition is assigned to another group member"
                );
            }
        }
    }

    /// Commits `offsets` with [`METADATA`], and waits for the result.
    pub(super) async fn commit(&self, offsets: Offsets) -> Result<(), Error> {
        if offsets == Offsets::default() {
            return Ok(());
        }
        let inner = Arc::clone(&self.inner);
        let commit = move || inner.commit(&commit_list(offsets.iter())?, CommitMode::Sync);
        tokio::task::spawn_blocking(commit).await?.map_err(Error::kafka("failed to commit offsets"))
    }

    /// Fetches the group's committed offsets.
    pub(super) async fn committed(
        &self,
        partitions: Vec<(String, i32)>,
    ) -> Result<TopicPartitionList, Error> {
        let inner = Arc::clone(&self.inner);
        let fetch = move || {
            let mut list = TopicPartitionList::new();
            for (topic, partition) in &partitions {
                list.add_partition(topic, *partition);
            }
            let committed = inner.committed_offsets(list, REQUEST_TIMEOUT)?;
            committed.elements().iter().try_for_each(|element| element.error())?;
            Ok(committed)
        };
        tokio::task::spawn_blocking(fetch).await?.map_err(Error::kafka("failed to fetch offsets"))
    }

    /// Fetches a partition's oldest offset. Returns `None` if the request fails.
    pub(super) async fn fetch_log_start(&self, topic: &str, partition: i32) -> Result<Option<i64>, Error> {
        let inner = Arc::clone(&self.inner);
        let topic = topic.to_owned();
        let fetch = move || inner.fetch_watermarks(&topic, partition, REQUEST_TIMEOUT);
        Ok(tokio::task::spawn_blocking(fetch).await?.ok().map(|(oldest, _)| oldest))
    }

    pub(super) fn context(&self) -> &MemberContext {
        self.inner.context()
    }

    /// The offsets that this member expects to find stored in the database.
    pub(super) fn expected(&self) -> MutexGuard<'_, ExpectedOffsets> {
        self.inner.context().expected()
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
    /// A closed partition stands at the record that waits.
    pub(super) fn positions(&self) -> Offsets {
        // librdkafka's positions include the records that `receive` has withheld.
        if self.context().fetched_ids.outdated.is_cancelled() {
            return Offsets::default();
        }
        let list = self.inner.position().unwrap_or_default();
        let elements = list.elements();
        let known = elements.iter().filter_map(|element| match element.offset() {
            Offset::Offset(offset) => Some((element.topic(), element.partition(), offset)),
            _ => None,
        });
        let closed = self.context().closed();
        known
            .chain(closed.iter().map(|(name, at)| (name.topic.as_str(), name.partition, at.offset)))
            .collect()
    }

    pub(super) fn log_start(&self, topic: &str, partition: i32) -> Option<i64> {
        native::fetched_log_start(self.inner.client(), topic, partition)
    }

    /// Never completes once a topic was recreated. [`Self::until_outdated`] completes instead.
    pub(super) async fn receive(&self) -> Result<Option<Received>, Error> {
        self.probe_coordinator_during_slow_join();

        let context = self.inner.context();
        match self.inner.recv().await {
            _ if context.fetched_ids.outdated.is_cancelled() => pending().await,
            Ok(message) => {
                if let Some(error) = context.lasting_error().as_mut() {
                    error.has_record_since = true;
                }
                Ok(Some(Received::from_message(&message)))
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
    pub(super) fn reassign_stalled_partitions(&self) {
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
        self.inner.incremental_unassign(&list)?;
        self.inner.incremental_assign(&list)?;

        // A closed partition may now start before its waiting record.
        let is_restarted = |name: &TopicPartition, _: &mut Closed| is_selected(&name.topic, name.partition);
        let restarted =
            Vec::from_iter(self.context().closed().extract_if(.., is_restarted).map(|(name, _)| name));
        self.resume(&restarted);
        Ok(())
    }

    /// Pauses or resumes every partition that is not closed.
    pub(super) fn set_paused(&self, paused: bool) {
        let result = self.inner.assignment().and_then(|assignment| {
            let elements = assignment.elements();
            let names = elements
                .iter()
                .map(|one| TopicPartition { topic: one.topic().to_owned(), partition: one.partition() });
            let open = Vec::from_iter(names.filter(|name| !self.context().closed().contains_key(name)));
            if paused { self.inner.pause(&list_of(&open)) } else { self.inner.resume(&list_of(&open)) }
        });
        if let Err(error) = result {
            tracing::warn!(%error, paused, "failed to pause or resume partitions");
        }
    }

    /// Pauses a partition and discards its prefetched records. Its next record will be the one at `closed.offset`.
    pub(super) fn close(&self, name: TopicPartition, closed: Closed) -> Result<(), Error> {
        let offset = Offset::Offset(closed.offset);
        // Neither call waits for a broker.
        self.inner
            .pause(&list_of(std::slice::from_ref(&name)))
            .and_then(|()| self.inner.seek(&name.topic, name.partition, offset, REQUEST_TIMEOUT))
            .map_err(Error::kafka("failed to pause a partition at a moved key"))?;
        self.context().closed().insert(name, closed);
        Ok(())
    }

    pub(super) fn has_closed_partitions(&self) -> bool {
        !self.context().closed().is_empty()
    }

    pub(super) fn resume(&self, partitions: &[TopicPartition]) {
        if let Err(error) = self.inner.resume(&list_of(partitions)) {
            tracing::warn!(%error, "failed to resume partitions");
        }
    }

    /// Whether every assigned partition has been read to its end. Returns false while no partition is assigned.
    pub(super) async fn at_end(&self) -> Result<bool, Error> {
        if self.has_closed_partitions() {
            return Ok(false);
        }
        let inner = Arc::clone(&self.inner);
        let checked = tokio::task::spawn_blocking(move || at_end(&inner)).await?;
        Ok(checked.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to check whether the consumer has reached the end of the topic");
            false
        }))
    }
}

pub(super) fn list_of(partitions: &[TopicPartition]) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for name in partitions {
        list.add_partition(&name.topic, name.partition);
    }
    list
}

/// Lists offsets to commit, each with [`METADATA`].
pub(super) fn commit_list<'a>(
    offsets: impl IntoIterator<Item = (&'a str, i32, i64)>,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (topic, partition, offset) in offsets {
        let mut element = list.add_partition(topic, partition);
        element.set_metadata(METADATA);
        element.set_offset(Offset::Offset(offset))?;
    }
    Ok(list)
}

fn at_end(consumer: &StreamConsumer<MemberContext>) -> Result<bool, KafkaError> {
    let assignment = consumer.assignment()?;
    if assignment.count() == 0 {
        return Ok(false);
    }
    let read = consumer.position()?;
    let committed = consumer.committed_offsets(assignment.clone(), REQUEST_TIMEOUT)?;
    for element in assignment.elements() {
        let (topic, partition) = (element.topic(), element.partition());
        let (low, high) = consumer.fetch_watermarks(topic, partition, REQUEST_TIMEOUT)?;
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
