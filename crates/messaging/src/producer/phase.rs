//! Splits a batch into groups of records, called phases. Each phase is sent and acknowledged before the next one
//! starts. Also determines which records or partitions caused a phase's failures.

use std::collections::{BTreeMap, BTreeSet};

use events::internal::KafkaError;
use events::topic;
use tokio::time::Instant;

use super::{Ack, Producer, ProducerFailure, Record, RefusedReason, TopicPartition};

/// A generous estimate of the protocol overhead per record.
const OVERHEAD_BYTES: usize = 1024;

/// A group of a batch's records that are sent together. The producer waits for their acks before it sends the next
/// group.
#[derive(Debug)]
pub(super) struct Phase {
    /// The indexes in the batch of the records to send together.
    pub(super) positions: Vec<usize>,
    /// Whether this group of records has at most one record per partition. If so, a record can fail without failing
    /// another record for the same partition.
    pub(super) alone: bool,
    /// Whether records were left for the next phase, because they exceed the window (see `throttle.rs`).
    pub(super) fills_window: bool,
    /// The index of each record that cannot be sent, and the reason. This list covers the whole batch, not only this
    /// phase.
    pub(super) refused: Vec<(usize, RefusedReason)>,
}

impl Producer {
    /// Chooses the records to send next. A partition is **cold** if this producer has had no ack from it in the last
    /// hour, and **warm** otherwise. While the batch has records for cold partitions, a phase holds only the first
    /// record for each of those partitions. All other records are sent when no such partition remains. After a record
    /// is refused, no later record with its key is sent, even to another topic.
    pub(super) fn next_phase(
        &self,
        records: &[Record<'_>],
        targets: &[Option<TopicPartition>],
        acks: &[Option<Ack>],
        faults: &BTreeMap<usize, RefusedReason>,
        started: Instant,
    ) -> Phase {
        let mut blocked_keys: BTreeSet<&[u8]> = BTreeSet::new();
        let mut warming: BTreeSet<TopicPartition> = BTreeSet::new();
        let (mut first, mut rest, mut refused) = (Vec::new(), Vec::with_capacity(records.len()), Vec::new());
        let skipped = self.skipped_partitions(started);
        for (position, (record, target)) in records.iter().zip(targets).enumerate() {
            if acks[position].is_some() || !blocked_keys.is_empty() && blocked_keys.contains(record.key) {
                continue;
            }
            let fault = if faults.is_empty() { None } else { faults.get(&position).cloned() };
            let sendable =
                fault.map_or_else(|| self.check_sendable(record, *target), Err).and_then(|target| {
                    match skipped.get(&(record.topic, target.partition)) {
                        Some(reason) => Err(RefusedReason::PartitionAway(reason)),
                        None => Ok(target),
                    }
                });
            match sendable {
                Ok(target) if self.is_cold(target, started) && warming.insert(target) => first.push(position),
                Ok(_) => rest.push(position),
                Err(reason) => {
                    refused.push((position, reason));
                    blocked_keys.insert(record.key);
                }
            }
        }
        if !first.is_empty() {
            return Phase { positions: first, alone: true, fills_window: false, refused };
        }
        let mut room = self.acks.throttle().window_bytes;
        let beyond_window = rest.iter().position(|position| {
            let is_full = room == 0;
            room = room.saturating_sub(records[*position].bytes());
            is_full
        });
        rest.truncate(beyond_window.unwrap_or(usize::MAX));
        // Sort the records by partition. librdkafka starts sending while records are still being enqueued. If the
        // partitions were interleaved, the first request for each partition would hold only a few records. Records with
        // the same key stay in order, because the sort is stable and a key has one partition per topic.
        rest.sort_by_key(|position| targets.get(*position));
        Phase { positions: rest, alone: false, fills_window: beyond_window.is_some(), refused }
    }

    /// Starts skipping each partition that did not acknowledge its record in `sent`. Stops skipping each partition that
    /// did. `sent` lists the records that were just sent, at most one per partition. Returns
    /// [`ProducerFailure::Silent`] if it started to skip any partition.
    pub(super) fn back_off_unresponsive(
        &mut self,
        sent: &[usize],
        targets: &[Option<TopicPartition>],
        acks: &[Option<Ack>],
    ) -> Option<ProducerFailure> {
        let mut failure = None;
        for position in sent {
            match (targets[*position], acks[*position]) {
                (Some(target), None) if self.acks.abandon(*position) => {
                    self.back_off(target);
                    failure = Some(ProducerFailure::Silent);
                }
                (Some(target), Some(_)) => self.clear_backoff(target),
                _ => {}
            }
        }
        failure
    }

    /// Adds to `faults` each record that the broker rejected. One bad record makes every record in its request fail. A
    /// record is therefore blamed only if no other record failed in its partition.
    pub(super) fn attribute_failures(
        &self,
        records: &[Record<'_>],
        targets: &[Option<TopicPartition>],
        faults: &mut BTreeMap<usize, RefusedReason>,
    ) {
        let mut failed: BTreeMap<TopicPartition, Vec<(usize, ProducerFailure)>> = BTreeMap::new();
        for (position, failure) in self.acks.failed() {
            if let Some(target) = targets[position] {
                failed.entry(target).or_default().push((position, failure));
            }
        }
        for (target, failed) in failed {
            match failed.as_slice() {
                [(position, ProducerFailure::BadRecord(reason))] => {
                    let bytes = records[*position].key.len() + records[*position].payload.len();
                    faults.insert(
                        *position,
                        RefusedReason::Rejected(format!("{reason}; its key and value have {bytes} bytes")),
                    );
                }
                [(_, ProducerFailure::BadRecord(why)), ..] => {
                    let topic = self.topics.name(target);
                    tracing::warn!(
                        topic,
                        why,
                        fix = KafkaError::parse(why).fix(),
                        "the broker rejected a request with several records"
                    );
                }
                _ => {}
            }
        }
    }

    fn is_cold(&self, target: TopicPartition, now: Instant) -> bool {
        self.one_by_one || !self.topics.is_warm(target, now)
    }

    fn check_sendable(
        &self,
        record: &Record<'_>,
        target: Option<TopicPartition>,
    ) -> Result<TopicPartition, RefusedReason> {
        let bytes = record.bytes() + OVERHEAD_BYTES;
        if bytes > self.options.max_message_bytes {
            return Err(RefusedReason::TooLarge { bytes, limit: self.options.max_message_bytes });
        }
        target.ok_or_else(|| match topic::is_name(record.topic) {
            true => RefusedReason::UnknownTopic,
            false => RefusedReason::TopicName,
        })
    }
}
