//! What the client tells a member: how far it is behind, which partitions go, and which it does not read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use opentelemetry::{KeyValue, metrics::Gauge};
use rdkafka::{
    ClientContext, Statistics,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext, Rebalance},
    error::KafkaError,
};
use telemetry::{catalogue, metrics};

use crate::client_log;

static LAG: LazyLock<Gauge<f64>> = LazyLock::new(|| metrics::gauge(&catalogue::CONSUMER_LAG));

/// What each member of this process is behind, by group and topic. Prometheus asks the process, not the member.
static BEHIND: Mutex<BTreeMap<(String, String), BTreeMap<usize, i64>>> = Mutex::new(BTreeMap::new());
static MEMBERS: AtomicUsize = AtomicUsize::new(0);

/// By topic and number.
pub(super) type Partitions = BTreeSet<(String, i32)>;

/// Tells the lag whenever the client has statistics.
pub(super) struct Lag {
    group: String,
    member: usize,
    unread: Mutex<Unread>,
}

/// Partitions of this member that the client does not read.
#[derive(Default)]
struct Unread {
    /// By the last statistics. Each begins so.
    now: Partitions,
    /// And by those before.
    still: Partitions,
}

impl Lag {
    pub(super) fn new(group: &str) -> Self {
        let member = MEMBERS.fetch_add(1, Ordering::Relaxed);
        Self { group: group.to_owned(), member, unread: Mutex::default() }
    }

    /// Takes in what this member is behind in `topic`, and returns what all of the group in this process are.
    fn with_others(&self, topic: &str, records: i64) -> i64 {
        let mut behind = BEHIND.lock().unwrap_or_else(PoisonError::into_inner);
        let members = behind.entry((self.group.clone(), topic.to_owned())).or_default();
        members.insert(self.member, records);
        members.values().sum()
    }

    /// Partitions of this member that have not been read for five seconds.
    pub(super) fn take_unread(&self) -> Partitions {
        std::mem::take(&mut self.unread().still)
    }

    fn unread(&self) -> MutexGuard<'_, Unread> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Lag {
    fn drop(&mut self) {
        let mut behind = BEHIND.lock().unwrap_or_else(PoisonError::into_inner);
        for members in behind.values_mut() {
            members.remove(&self.member);
        }
    }
}

impl ClientContext for Lag {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        client_log::line(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        client_log::error(&error, reason);
    }

    fn stats(&self, statistics: Statistics) {
        let now = unread(&statistics);
        let mut unread = self.unread();
        unread.still = unread.now.intersection(&now).cloned().collect();
        unread.now = now;
        drop(unread);
        for (topic, records) in behind(&statistics) {
            LAG.record(
                self.with_others(topic, records) as f64,
                &[KeyValue::new("group", self.group.clone()), KeyValue::new("topic", topic.to_owned())],
            );
        }
    }
}

impl ConsumerContext for Lag {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        // The client keeps a partition's pause while another member has it: when it came back nobody would read it.
        if let Rebalance::Revoke(partitions) = rebalance
            && let Err(error) = consumer.resume(partitions)
        {
            tracing::warn!(%error, "failed to resume revoked partitions");
        }
    }
}

/// Partitions that are this member's and that the client has not begun to read, or not again.
fn unread(statistics: &Statistics) -> Partitions {
    let of = |(name, topic): (&String, &rdkafka::statistics::Topic)| {
        let idle = |state: &str| matches!(state, "none" | "stopped");
        let own = topic.partitions.values().filter(|one| one.desired && idle(&one.fetch_state));
        own.map(|partition| (name.clone(), partition.partition)).collect::<Vec<_>>()
    };
    statistics.topics.iter().flat_map(of).collect()
}

/// Records that this member has not settled, by topic: of its own partitions, so that the sum over all members is the
/// group's.
fn behind(statistics: &Statistics) -> BTreeMap<&str, i64> {
    let lag = |topic: &rdkafka::statistics::Topic| {
        let own = topic.partitions.values().filter(|partition| partition.fetch_state == "active");
        // Settled here; if nothing was yet, by whoever was there before. -1: not known yet.
        own.map(|partition| match (partition.consumer_lag_stored, partition.consumer_lag) {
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
    use super::*;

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
        let partitions =
            partitions.map(|(one, at)| (at, rdkafka::statistics::Partition { partition: at, ..one }));
        let topic = rdkafka::statistics::Topic { partitions: partitions.collect(), ..Default::default() };
        Statistics { topics: [("orders".to_owned(), topic)].into_iter().collect(), ..Default::default() }
    }

    #[test]
    fn own_partitions_that_nobody_reads_are_told_when_they_still_are_the_next_time() {
        let lag = Lag::new("g");
        let own = |state| rdkafka::statistics::Partition { desired: true, ..partition(state, -1, -1) };
        let states = || [own("none"), own("stopped"), own("active"), partition("none", -1, -1)];
        lag.stats(statistics(states()));
        assert_eq!(lag.take_unread(), Partitions::new());
        lag.stats(statistics(states()));
        assert_eq!(lag.take_unread(), [0, 1].map(|at| ("orders".to_owned(), at)).into());
    }

    #[test]
    fn members_of_one_process_are_told_together() {
        let (one, other) = (Lag::new("together"), Lag::new("together"));
        assert_eq!(one.with_others("orders", 7), 7);
        assert_eq!(other.with_others("orders", 0), 7);
        assert_eq!(other.with_others("orders", 5), 12);
        drop(one);
        assert_eq!(other.with_others("orders", 5), 5);
    }

    #[test]
    fn own_partitions_count_by_what_is_settled() {
        let partitions = [
            partition("active", 3, 9),
            partition("active", -1, 5),
            partition("active", -1, -1),
            partition("none", 100, 100),
        ];
        assert_eq!(behind(&statistics(partitions)), [("orders", 8)].into());
    }
}
