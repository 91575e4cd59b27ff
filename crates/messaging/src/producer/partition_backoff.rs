//! Skips a partition that accepts no writes, so that it does not delay the other partitions.
//!
//! A partition is **unresponsive** if the ack for its first record is missing after the [`AckTimeout`]. The producer
//! then **backs off**: it refuses that partition's records for [`BACKOFF_FACTOR`] times that timeout. A refusal by the
//! broker also starts a backoff, which does not grow, because the next attempt need not wait for a timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    Producer, ProducerFailure,
    phase::{Batch, Phase},
    pool::Load,
    refusals::Refusal,
    selection::Candidate,
    topics::PartitionId,
};
use crate::{
    Record,
    send_failure::{KafkaError, NOT_AUTHORIZED},
};

/// How long to wait for the ack of the first record sent to a partition. If the timeout expires and other partitions
/// have responded, the producer starts to skip this partition. The timeout doubles each time the partition is skipped
/// again, up to [`MAX_ACK_TIMEOUT`], so that a partition that is merely slow can recover.
const INITIAL_ACK_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ACK_TIMEOUT: Duration = Duration::from_secs(4);

/// The ack timeout is at least the longest time between two responses, multiplied by this factor. This prevents a skip
/// when a busy machine or broker slows down all partitions.
const SLOWDOWN_FACTOR: u32 = 5;

/// A partition that missed its ack timeout is skipped for that timeout multiplied by this factor.
const BACKOFF_FACTOR: u32 = 10;

/// If a partition has no leader after its backoff has expired, the backoff is extended by this duration. This is also
/// the timeout of the metadata request that checks for a leader.
const LEADERLESS_BACKOFF: Duration = Duration::from_secs(2);

const NO_RESPONSE: &str = "no response";

/// The partitions that a producer is skipping. When the producer is replaced, pass them to [`Producer::avoid`] on the
/// new one.
#[derive(Debug, Clone, Default)]
pub struct Avoided {
    backoffs: Vec<Backoff>,
    /// Without this, each successor could send more requests than fit its deadline.
    request_time: Option<Duration>,
}

/// A partition that accepted no writes and is skipped until `until`. The entry is kept after `until` has passed, so
/// that the next attempt to write to the partition can wait twice as long as `ack_timeout`.
#[derive(Debug, Clone)]
pub(super) struct Backoff {
    topic: String,
    partition: usize,
    pub(super) reason: &'static str,
    until: Instant,
    ack_timeout: Duration,
}

impl Backoff {
    pub(super) fn is_active(&self, now: Instant) -> bool {
        self.until > now
    }

    pub(super) fn is_for_refusal(&self) -> bool {
        self.reason != NO_RESPONSE
    }
}

/// How long the producer waits for acks after it has sent the first record to each of several partitions.
#[derive(Clone, Copy)]
pub(super) struct AckTimeout {
    duration: Duration,
    /// Whether the timeout applies even if nothing responds in this phase, which could also mean a broker outage.
    is_unconditional: bool,
}

/// The timing of a phase's delivery reports and refusals.
#[derive(Clone, Copy)]
pub(super) struct Responses {
    pub(super) started: Instant,
    last: Option<Instant>,
    longest_gap: Duration,
}

impl Responses {
    pub(super) fn none_yet() -> Self {
        Self { started: Instant::now(), last: None, longest_gap: Duration::ZERO }
    }

    pub(super) fn record(&mut self) {
        self.longest_gap = self.longest_gap.max(self.silent_since().elapsed());
        self.last = Some(Instant::now());
    }

    pub(super) fn time_each(self, answered: Load) -> Option<Duration> {
        (self.last? - self.started).checked_div(answered.per_connection)
    }

    pub(super) fn silent_since(self) -> Instant {
        self.last.unwrap_or(self.started)
    }
}

impl AckTimeout {
    /// The timeout runs from the last response, because a request that waits behind others is not unresponsive. It
    /// leaves a quarter of the time until `deadline` for the other partitions.
    pub(super) fn has_expired(self, responses: Responses, deadline: Instant) -> bool {
        let available = |from| deadline.saturating_duration_since(from) * 3 / 4;
        let shortest = INITIAL_ACK_TIMEOUT.min(available(responses.started));
        let wanted = self.duration.max(responses.longest_gap * SLOWDOWN_FACTOR);
        let timeout = wanted.min(available(responses.silent_since())).max(shortest);

        responses.silent_since().elapsed() >= timeout && (self.is_unconditional || responses.last.is_some())
    }
}

impl Producer {
    /// Returns the partitions that have recently accepted no writes. Pass the result to [`Self::avoid`] on the producer
    /// that replaces this one.
    #[must_use]
    pub fn avoided(&self) -> Avoided {
        Avoided { backoffs: self.backoffs.clone(), request_time: self.request_time }
    }

    /// Takes over a previous producer's backoffs, so that this producer skips the same partitions until the backoffs
    /// expire.
    pub fn avoid(&mut self, avoided: Avoided) {
        self.backoffs = avoided.backoffs;
        self.request_time = avoided.request_time;
    }

    /// Extends a partition's expired backoff if the partition has no leader. Sending to such a partition would delay
    /// the whole batch until the ack timeout expired. The metadata is fetched only if the partition of one of `records`
    /// has an expired backoff.
    pub(super) async fn extend_leaderless_backoff(&mut self, records: &[Record<'_>]) {
        let now = Instant::now();
        let mut expired = self.backoffs_by_partition();
        expired.retain(|_, backoff| !backoff.is_active(now));
        if expired.is_empty()
            || !self.topics.locate(records).iter().flatten().any(|one| expired.contains_key(one))
        {
            return;
        }

        // If the request fails, no backoff is extended and the partitions are tried again.
        // The producer does not adopt this metadata, because its caller has already checked the partition counts.
        let Ok(metadata) = self.fetch_metadata(LEADERLESS_BACKOFF).await else { return };
        for backoff in self.backoffs.iter_mut().filter(|backoff| !backoff.is_active(now)) {
            let topics = metadata.topics().iter().filter(|topic| topic.name() == backoff.topic);
            let is_leaderless = topics
                .flat_map(|topic| topic.partitions())
                .any(|listed| usize::try_from(listed.id()) == Ok(backoff.partition) && listed.leader() < 0);
            if is_leaderless {
                backoff.until = Instant::now() + LEADERLESS_BACKOFF;
            }
        }
    }

    /// Includes the expired backoffs.
    pub(super) fn backoffs_by_partition(&self) -> BTreeMap<PartitionId, &Backoff> {
        let located = |backoff: &Backoff| self.topics.find(&backoff.topic, backoff.partition);
        self.backoffs.iter().filter_map(|backoff| Some((located(backoff)?, backoff))).collect()
    }

    /// Returns how long to wait for the acks of a phase with one record per partition. Each partition has its own ack
    /// timeout, and the longest one is used.
    pub(super) fn ack_timeout(&self, batch: &Batch<'_>, phase: &Phase<'_>) -> AckTimeout {
        let has_acks = batch.acks.iter().any(Option::is_some);
        let usual = self.request_time.filter(|_| has_acks).unwrap_or_default();

        let mut duration = INITIAL_ACK_TIMEOUT.max(usual * SLOWDOWN_FACTOR);
        let mut all_backed_off = true;
        for Candidate { target, .. } in &phase.selection.chosen {
            match self.backoff_index(target.partition) {
                Some(index) => duration = duration.max(doubled(self.backoffs[index].ack_timeout)),
                None => all_backed_off = false,
            }
        }
        AckTimeout { duration, is_unconditional: all_backed_off || has_acks }
    }

    /// Runs after a phase with one record per partition. Starts skipping each partition that did not acknowledge its
    /// record, and stops skipping the other partitions. Returns whether any partition was unresponsive.
    pub(super) fn back_off_unresponsive(&mut self, batch: &Batch<'_>, phase: &Phase<'_>) -> bool {
        let mut unresponsive = Vec::new();
        let mut silent = BTreeSet::new();
        let mut answering = BTreeSet::new();
        for &Candidate { position, target, .. } in &phase.selection.chosen {
            if batch.acks[position].is_some() {
                answering.insert(target.connection);
                self.clear_backoff(target.partition);
            } else if self.acks.abandon(position) {
                silent.insert(target.connection);
                unresponsive.push(target.partition);
            }
        }

        // The cold partitions that did not fit this phase would cost further timeouts on a silent connection.
        let now = Instant::now();
        for &Candidate { target, .. } in &phase.selection.postponed {
            if silent.contains(&target.connection)
                && !answering.contains(&target.connection)
                && !self.topics.is_warm(target.partition, phase.client_of(target).id, now)
            {
                unresponsive.push(target.partition);
            }
        }

        for partition in &unresponsive {
            self.back_off(*partition);
        }
        !unresponsive.is_empty()
    }

    /// Starts skipping `partition` for [`BACKOFF_FACTOR`] times its ack timeout. If the partition has been skipped
    /// before, its ack timeout is doubled beforehand, up to [`MAX_ACK_TIMEOUT`].
    fn back_off(&mut self, partition: PartitionId) {
        let index = self.backoff_index(partition);
        let ack_timeout =
            index.map_or(INITIAL_ACK_TIMEOUT, |index| doubled(self.backoffs[index].ack_timeout));

        let topic = self.topics.name(partition).to_owned();
        let refusal = Refusal { topic, partition: partition.number, reason: NO_RESPONSE };
        self.skip(&refusal, BTreeSet::from([partition.number]), ack_timeout);
    }

    /// Starts skipping the partitions that the broker refused in this batch. Returns a failure that names one of them.
    pub(super) fn back_off_refusing(&mut self) -> Option<ProducerFailure> {
        let mut refusals = self.acks.refusals();
        for refusal in &refusals {
            let Refusal { topic, partition, .. } = refusal;
            // Each failed batch finds only a few partitions. Their backoffs would end before all had been found.
            let mut partitions = match refusal.error() {
                KafkaError::TooFewReplicas => self.topics.as_short_of_replicas(topic, *partition),
                error if error.stops_topic() => (0..self.partitions(topic).unwrap_or_default()).collect(),
                _ => BTreeSet::new(),
            };
            partitions.insert(*partition);
            self.skip(refusal, partitions, INITIAL_ACK_TIMEOUT);
        }
        refusals.pop_first().map(|Refusal { topic, reason, .. }| match reason {
            NOT_AUTHORIZED => ProducerFailure::Unauthorized(format!("topic {topic}")),
            _ => ProducerFailure::Topic(format!("{topic}: {reason}")),
        })
    }

    fn skip(&mut self, refusal: &Refusal, partitions: BTreeSet<usize>, ack_timeout: Duration) {
        let Refusal { topic, partition, reason } = refusal;
        tracing::warn!(
            topic,
            partition,
            why = reason,
            fix = refusal.error().fix(),
            "a partition is not accepting writes; publishing to other partitions continues"
        );
        let until = Instant::now() + ack_timeout * BACKOFF_FACTOR;
        self.backoffs.retain(|known| known.topic != *topic || !partitions.contains(&known.partition));
        self.backoffs.extend(partitions.into_iter().map(|partition| Backoff {
            topic: topic.clone(),
            partition,
            reason,
            until,
            ack_timeout,
        }));
    }

    fn clear_backoff(&mut self, partition: PartitionId) {
        if let Some(index) = self.backoff_index(partition) {
            self.backoffs.swap_remove(index);
        }
    }

    fn backoff_index(&self, partition: PartitionId) -> Option<usize> {
        let topic = self.topics.name(partition);
        self.backoffs.iter().position(|entry| entry.partition == partition.number && entry.topic == topic)
    }
}

fn doubled(ack_timeout: Duration) -> Duration {
    (ack_timeout * 2).min(MAX_ACK_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EmbeddedBroker, Headers, KafkaOptions};

    #[tokio::test]
    async fn expired_backoff_is_extended_only_for_a_leaderless_partition() {
        let broker = EmbeddedBroker::start(&[("t".to_owned(), 6)]).unwrap();
        broker.set_leader("t", 2, false).unwrap();
        let options = KafkaOptions::new(broker.brokers());
        let mut producer = Producer::connect(&options, "test", Duration::from_secs(20)).await.unwrap();
        let expired = |partition| Backoff {
            topic: "t".to_owned(),
            partition,
            reason: "no answer",
            until: Instant::now(),
            ack_timeout: INITIAL_ACK_TIMEOUT,
        };
        producer.backoffs = vec![expired(1), expired(2)];
        let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
        let record = |key| Record::new("t", key, b"", Headers::default());

        producer
            .extend_leaderless_backoff(&Vec::from_iter(keys.iter().map(String::as_bytes).map(record)))
            .await;

        let active = producer.backoffs.iter().filter(|backoff| backoff.is_active(Instant::now()));
        assert_eq!(Vec::from_iter(active.map(|backoff| backoff.partition)), [2]);
        producer.retire().await;
    }
}
