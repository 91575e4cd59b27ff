//! A producer's topic metadata, and the time of the last ack from each partition.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use super::{Ack, Record};
use crate::Partitioner;

/// The producer sends its first record to a partition alone, and waits for the ack. It does so again if it has had no
/// ack from the partition for this long. The reason is that the broker forgets an idle producer after
/// `producer.id.expiration.ms` (one day by default). The broker then accepts any sequence number from that producer.
const WARM_FOR: Duration = Duration::from_secs(3600);

/// A partition of a topic. `topic` is an index, so the value is valid only for the [`Topics`] that returned it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicPartition {
    topic: usize,
    pub(super) partition: usize,
}

impl TopicPartition {
    /// Whether `ack` came from this partition.
    pub(super) fn matches_ack(self, ack: Ack) -> bool {
        usize::try_from(ack.partition) == Ok(self.partition)
    }
}

#[derive(Default)]
pub(super) struct Topics {
    pub(super) partitioner: Partitioner,
    indexes: HashMap<String, usize>,
    topics: Vec<Topic>,
}

#[derive(Default)]
struct Topic {
    /// The partition count, or zero if the topic does not exist.
    partitions: usize,
    /// The time of the last ack, indexed by partition.
    last_acks: Vec<Option<Instant>>,
}

impl Topics {
    pub(super) fn new(partitioner: Partitioner) -> Self {
        Self { partitioner, ..Self::default() }
    }

    /// Replaces the metadata with `found`, which lists every topic with its partition count.
    pub(super) fn update(&mut self, found: Vec<(String, usize)>) {
        for topic in &mut self.topics {
            topic.partitions = 0;
        }
        for (name, partitions) in found {
            let index = *self.indexes.entry(name).or_insert_with(|| {
                self.topics.push(Topic::default());
                self.topics.len() - 1
            });
            if let Some(topic) = self.topics.get_mut(index) {
                topic.partitions = partitions;
                topic.last_acks.resize(partitions, None);
            }
        }
    }

    pub(super) fn partitions(&self, name: &str) -> Option<usize> {
        self.find(name).map(|(_, partitions)| partitions)
    }

    pub(super) fn name(&self, target: TopicPartition) -> Option<&str> {
        self.indexes.iter().find(|(_, index)| **index == target.topic).map(|(name, _)| name.as_str())
    }

    /// The index and the partition count of a topic, if it exists.
    fn find(&self, name: &str) -> Option<(usize, usize)> {
        let index = *self.indexes.get(name)?;
        let partitions = self.topics.get(index)?.partitions;
        (partitions > 0).then_some((index, partitions))
    }

    /// Computes the partition of each record. An entry is `None` if its topic is unknown.
    pub(super) fn locate(&self, records: &[Record<'_>]) -> Vec<Option<TopicPartition>> {
        let mut targets = Vec::with_capacity(records.len());
        for same_topic in records.chunk_by(|one, next| one.topic == next.topic) {
            let found = self.find(same_topic[0].topic);
            targets.extend(same_topic.iter().map(|record| {
                let (topic, partitions) = found?;
                let chosen =
                    record.headers.exact.and_then(|exact| exact.partition).filter(|one| *one < partitions);
                let partition =
                    chosen.unwrap_or_else(|| self.partitioner.partition_of(record.key, partitions));
                Some(TopicPartition { topic, partition })
            }));
        }
        targets
    }

    pub(super) fn is_warm(&self, target: TopicPartition, now: Instant) -> bool {
        let acked_at =
            self.topics.get(target.topic).and_then(|topic| *topic.last_acks.get(target.partition)?);
        acked_at.is_some_and(|at| now.duration_since(at) < WARM_FOR)
    }

    /// Stores `now` as the time of the last ack from `target`.
    pub(super) fn mark_warm(&mut self, target: TopicPartition, now: Instant) {
        let topic = self.topics.get_mut(target.topic);
        if let Some(last) = topic.and_then(|topic| topic.last_acks.get_mut(target.partition)) {
            *last = Some(now);
        }
    }
}
