//! Partitions and their offsets.

use std::{collections::BTreeMap, ops::Range};

use rdkafka::{Offset, TopicPartitionList, error::KafkaResult};
use serde::{Deserialize, Serialize};

/// Marks a committed offset that the consumer has also stored in its database.
pub(crate) const METADATA: &str = "brew-inbox";

/// Names a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
}

/// An offset for each partition of one or more topics. A partition without an entry counts as offset 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets(BTreeMap<String, BTreeMap<i32, i64>>);

impl Offsets {
    /// The offset of one partition.
    #[must_use]
    pub fn get(&self, topic: &str, partition: i32) -> i64 {
        self.find(topic, partition).unwrap_or_default()
    }

    pub(crate) fn find(&self, topic: &str, partition: i32) -> Option<i64> {
        self.0.get(topic)?.get(&partition).copied()
    }

    /// Each topic and partition with its offset.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.0.iter().flat_map(|(topic, offsets)| {
            offsets.iter().map(|(partition, offset)| (topic.as_str(), *partition, *offset))
        })
    }

    /// Whether `self` is at or past `target` in every partition that `target` lists.
    #[must_use]
    pub fn has_reached(&self, target: &Self) -> bool {
        target.iter().all(|(topic, partition, offset)| self.get(topic, partition) >= offset)
    }

    /// Returns a copy in which each offset is `combine(offset in self, offset of the same partition in other)`.
    #[must_use]
    pub fn zip(&self, other: &Self, combine: impl Fn(i64, i64) -> i64) -> Self {
        self.iter()
            .map(|(topic, partition, own)| (topic, partition, combine(own, other.get(topic, partition))))
            .collect()
    }

    pub(crate) fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    pub(crate) fn ranges_to(&self, ends: &Self, topic: &str) -> Vec<Range<i64>> {
        let last = ends.0.get(topic).and_then(|offsets| offsets.keys().last()).copied().unwrap_or(-1);
        (0..=last).map(|partition| self.get(topic, partition)..ends.get(topic, partition)).collect()
    }

    pub(crate) fn from_list(list: &TopicPartitionList) -> KafkaResult<Self> {
        let elements = list.elements();
        let offsets = elements.iter().map(|element| {
            element.error()?;
            let offset = match element.offset() {
                Offset::Offset(offset) => offset,
                Offset::End => i64::MAX,
                _ => 0,
            };
            Ok((element.topic(), element.partition(), offset))
        });
        offsets.collect()
    }
}

impl<'a> FromIterator<(&'a str, i32, i64)> for Offsets {
    fn from_iter<I: IntoIterator<Item = (&'a str, i32, i64)>>(entries: I) -> Self {
        let mut offsets = Self::default();
        for (topic, partition, offset) in entries {
            offsets.0.entry(topic.to_owned()).or_default().insert(partition, offset);
        }
        offsets
    }
}
