//! The librdkafka callbacks of a consumer group member. They report the member's lag, detect assigned partitions that
//! are not being fetched, keep track of the member's assignment, and pause or resume partitions in a rebalance.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use opentelemetry::{KeyValue, metrics::Gauge};
use rdkafka::{
    ClientContext, Offset, Statistics,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext, Rebalance},
    error::{KafkaError, RDKafkaErrorCode},
};
use telemetry::{catalogue, metrics};

use super::{gate::Closed, topic_ids::FetchedIds, tracking::ExpectedOffsets};
use crate::{TopicPartition, client_log, native};

static LAG: LazyLock<Gauge<f64>> = LazyLock::new(|| metrics::gauge(&catalogue::CONSUMER_LAG));

/// The lag of each consumer group member in this process, keyed by group and topic and then by member id. The gauge
/// reports the sum over the members, because the process exports only one series per group and topic.
static MEMBER_LAGS: Mutex<BTreeMap<(String, String), BTreeMap<usize, i64>>> = Mutex::new(BTreeMap::new());
static NEXT_MEMBER_ID: AtomicUsize = AtomicUsize::new(0);

/// A healthy join can take as long as a dead member's session timeout.
const SLOW_JOIN: Duration = Duration::from_secs(10);

/// A set of topic names and partition numbers.
pub(super) type Partitions = BTreeSet<(String, i32)>;

/// Updates the lag gauge and the stalled partitions from librdkafka's statistics, which arrive every five seconds.
pub(super) struct MemberContext {
    pub(super) group: String,
    pub(super) rebalances: AtomicUsize,
    /// Set when a partition is revoked, and cleared by the member.
    pub(super) has_revocation: AtomicBool,
    /// Whether the caller positions the partitions and reports their lag.
    pub(super) is_manual: AtomicBool,
    pub(super) fetched_ids: FetchedIds,
    lasting_error: Mutex<Option<LastingError>>,
    /// Since when the statistics have shown that the member waits for a JoinGroup response.
    joining_since: Mutex<Option<Instant>>,
    member: usize,
    unfetched: Mutex<Unfetched>,
    expected: Mutex<ExpectedOffsets>,
    closed: Mutex<BTreeMap<TopicPartition, Closed>>,
}

/// The assigned partitions that librdkafka is not fetching.
#[derive(Default)]
struct Unfetched {
    /// The partitions that the latest statistics report shows as not being fetched. That state is normal just after a
    /// partition is assigned.
    latest: Partitions,
    /// The partitions that both of the last two statistics reports show as not being fetched.
    stalled: Partitions,
}

#[derive(Clone, Copy)]
pub(super) struct LastingError {
    pub(super) code: RDKafkaErrorCode,
    pub(super) at: Instant,
    pub(super) has_record_since: bool,
}

impl MemberContext {
    pub(super) fn new(group: &str) -> Self {
        let member = NEXT_MEMBER_ID.fetch_add(1, Ordering::Relaxed);
        Self {
            group: group.to_owned(),
            rebalances: AtomicUsize::new(0),
            has_revocation: AtomicBool::new(false),
            is_manual: AtomicBool::new(false),
            fetched_ids: FetchedIds::default(),
            lasting_error: Mutex::default(),
            joining_since: Mutex::default(),
            member,
            unfetched: Mutex::default(),
            expected: Mutex::default(),
            closed: Mutex::default(),
        }
    }

    pub(super) fn lasting_error(&self) -> MutexGuard<'_, Option<LastingError>> {
        self.lasting_error.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn expected(&self) -> MutexGuard<'_, ExpectedOffsets> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The partitions that are paused at a record which waits for its predecessors.
    pub(super) fn closed(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Closed>> {
        self.closed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores this member's lag in `topic`, and returns the total lag of the group's members in this process.
    fn update_lag(&self, topic: &str, records: i64) -> i64 {
        let mut lags = MEMBER_LAGS.lock().unwrap_or_else(PoisonError::into_inner);
        let members = lags.entry((self.group.clone(), topic.to_owned())).or_default();
        members.insert(self.member, records);
        members.values().sum()
    }

    /// Returns and clears the assigned partitions that have not been fetched for five seconds.
    pub(super) fn take_stalled(&self) -> Partitions {
        std::mem::take(&mut self.unfetched().stalled)
    }

    /// Returns true at most once per [`SLOW_JOIN`].
    pub(super) fn take_slow_join(&self) -> bool {
        self.joining_since().take_if(|since| since.elapsed() > SLOW_JOIN).is_some()
    }

    /// Keeps librdkafka from looking up the earliest offset of a manual member's new partition. That lookup can undo a
    /// seek, because `rd_kafka_toppar_handle_Offset` retries the lookup and then fetches from the earliest offset.
    ///
    /// Each partition gets the placeholder offset 0, and is paused before it is assigned. If retention has deleted that
    /// offset, a single fetch of it would start such a lookup.
    fn await_seek(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Assign(partitions) = rebalance
            && self.is_manual.load(Ordering::Relaxed)
        {
            let placed = partitions.elements().iter_mut().try_for_each(|one| {
                native::register_partition(consumer.client(), one.topic(), one.partition());
                one.set_offset(Offset::Offset(0))
            });
            if let Err(error) = placed.and_then(|()| consumer.pause(&(*partitions).clone())) {
                tracing::warn!(%error, "failed to pause new partitions");
            }
        }
    }

    fn joining_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.joining_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unfetched(&self) -> MutexGuard<'_, Unfetched> {
        self.unfetched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for MemberContext {
    fn drop(&mut self) {
        let mut lags = MEMBER_LAGS.lock().unwrap_or_else(PoisonError::into_inner);
        for members in lags.values_mut() {
            members.remove(&self.member);
        }
    }
}

impl ClientContext for MemberContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.fetched_ids.read_log(message);
        client_log::line(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        client_log::error(&error, reason);
    }

    fn stats(&self, statistics: Statistics) {
        if statistics.cgrp.as_ref().is_some_and(|group| group.join_state == "wait-join") {
            self.joining_since().get_or_insert_with(Instant::now);
        } else {
            *self.joining_since() = None;
        }

        let latest = unfetched_partitions(&statistics);
        let mut unfetched = self.unfetched();
        unfetched.stalled = unfetched.latest.intersection(&latest).cloned().collect();
        unfetched.latest = latest;
        drop(unfetched);

        if self.is_manual.load(Ordering::Relaxed) {
            return;
        }
        for (topic, records) in lag_by_topic(&statistics) {
            LAG.record(
                self.update_lag(topic, records) as f64,
                &[KeyValue::new("group", self.group.clone()), KeyValue::new("topic", topic.to_owned())],
            );
        }
    }
}

impl ConsumerContext for MemberContext {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        *self.lasting_error() = None;
        if matches!(rebalance, Rebalance::Assign(changed) | Rebalance::Revoke(changed) if changed.count() > 0)
        {
            self.rebalances.fetch_add(1, Ordering::Relaxed);
        }
        match rebalance {
            Rebalance::Assign(partitions) => self.expected().assign(partitions),
            Rebalance::Revoke(partitions) => {
                self.has_revocation.fetch_or(partitions.count() > 0, Ordering::Relaxed);
                self.expected().revoke(partitions);
                self.closed()
                    .retain(|name, _| partitions.find_partition(&name.topic, name.partition).is_none());
            }
            Rebalance::Error(_) => {}
        }
        // Resume the partitions before they are revoked. librdkafka remembers a pause even after a revocation. If a
        // paused partition were later assigned to this member again, it would not be fetched. A manual member resumes
        // each new partition itself, and a revoked one may still have the placeholder offset.
        if let Rebalance::Revoke(partitions) = rebalance
            && !self.is_manual.load(Ordering::Relaxed)
            && let Err(error) = consumer.resume(partitions)
        {
            tracing::warn!(%error, "failed to resume revoked partitions");
        }
        self.await_seek(consumer, rebalance);
    }
}

/// The assigned partitions that librdkafka has not started to fetch, or has stopped fetching.
fn unfetched_partitions(statistics: &Statistics) -> Partitions {
    let in_topic = |(name, topic): (&String, &rdkafka::statistics::Topic)| {
        let idle = |state: &str| matches!(state, "none" | "stopped");
        let assigned = topic.partitions.values().filter(|stats| stats.desired && idle(&stats.fetch_state));
        assigned.map(|partition| (name.clone(), partition.partition)).collect::<Vec<_>>()
    };
    statistics.topics.iter().flat_map(in_topic).collect()
}

/// For each topic, the number of records that have yet to be applied or dead-lettered. Only this member's partitions
/// count, so the sum over all members is the group's lag.
fn lag_by_topic(statistics: &Statistics) -> BTreeMap<&str, i64> {
    let lag = |topic: &rdkafka::statistics::Topic| {
        let assigned = topic.partitions.values().filter(|partition| partition.fetch_state == "active");
        // Measure the lag from this member's stored offset, or from the group's committed offset if none is stored yet.
        // librdkafka reports an unknown lag as -1.
        assigned
            .map(|partition| match (partition.consumer_lag_stored, partition.consumer_lag) {
                (-1, -1) => 0,
                (-1, committed) => committed,
                (stored, _) => stored,
            })
            .sum()
    };
    statistics.topics.iter().map(|(name, topic)| (name.as_str(), lag(topic))).collect()
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        ClientConfig, Message as _, TopicPartitionList,
        mocking::MockCluster,
        producer::{BaseProducer, BaseRecord, Producer as _},
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn partition(fetch_state: &str, stored: i64, committed: i64) -> rdkafka::statistics::Partition {
        rdkafka::statistics::Partition {
            fetch_state: fetch_state.to_owned(),
            consumer_lag_stored: stored,
            consumer_lag: committed,
            ..Default::default()
        }
    }

    fn statistics(partitions: impl IntoIterator<Item = rdkafka::statistics::Partition>) -> Statistics {
        let partitions = partitions.into_iter().zip(0..);
        let partitions = partitions
            .map(|(stats, index)| (index, rdkafka::statistics::Partition { partition: index, ..stats }));
        let topic = rdkafka::statistics::Topic { partitions: partitions.collect(), ..Default::default() };
        Statistics { topics: [("orders".to_owned(), topic)].into_iter().collect(), ..Default::default() }
    }

    #[test]
    fn unfetched_partition_counts_as_stalled_after_two_statistics_reports() {
        let context = MemberContext::new("g");
        let assigned = |state| rdkafka::statistics::Partition { desired: true, ..partition(state, -1, -1) };
        let states =
            || [assigned("none"), assigned("stopped"), assigned("active"), partition("none", -1, -1)];
        context.stats(statistics(states()));
        assert_eq!(context.take_stalled(), Partitions::new());
        context.stats(statistics(states()));
        assert_eq!(context.take_stalled(), [0, 1].map(|index| ("orders".to_owned(), index)).into());
    }

    #[test]
    fn new_partition_of_a_manual_member_stays_paused_until_its_caller_resumes_it() {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("orders", 2, 1).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", cluster.bootstrap_servers());
        let producer: BaseProducer = config.create().unwrap();
        let produce = |partition| {
            producer.send(BaseRecord::<(), str>::to("orders").partition(partition).payload("latte")).unwrap();
            producer.flush(TIMEOUT).unwrap();
        };
        produce(0);

        let context = MemberContext::new("manual");
        context.is_manual.store(true, Ordering::Relaxed);
        let consumer: BaseConsumer<_> =
            config.set("group.id", "manual").create_with_context(context).unwrap();
        let next_partition = || consumer.poll(TIMEOUT).unwrap().unwrap().partition();
        let mut new = TopicPartitionList::new();
        new.add_partition("orders", 0);
        consumer.context().pre_rebalance(&consumer, &Rebalance::Assign(&new));

        let mut assignment = new.clone();
        assignment.add_partition_offset("orders", 1, Offset::Offset(0)).unwrap();
        consumer.assign(&assignment).unwrap();

        // A revocation must not lift the pause, because the partition still has its placeholder offset.
        consumer.context().pre_rebalance(&consumer, &Rebalance::Revoke(&new));

        // These records take two fetches. If partition 0 were not paused, its record would arrive before the second.
        for _ in 0..2 {
            produce(1);
            assert_eq!(next_partition(), 1);
        }

        consumer.resume(&new).unwrap();
        assert_eq!(next_partition(), 0);
    }

    #[test]
    fn consumer_lag_is_summed_over_the_live_group_members_of_a_process() {
        let (first, other) = (MemberContext::new("together"), MemberContext::new("together"));
        assert_eq!(first.update_lag("orders", 7), 7);
        assert_eq!(other.update_lag("orders", 0), 7);
        assert_eq!(other.update_lag("orders", 5), 12);
        drop(first);
        assert_eq!(other.update_lag("orders", 5), 5);
    }

    /// The lag is measured from the stored offset. If no offset is stored, it is measured from the committed offset.
    #[test]
    fn consumer_lag_counts_only_partitions_that_are_being_fetched() {
        let partitions = [
            partition("active", 3, 9),
            partition("active", -1, 5),
            partition("active", -1, -1),
            partition("none", 100, 100),
        ];
        assert_eq!(lag_by_topic(&statistics(partitions)), [("orders", 8)].into());
    }
}
