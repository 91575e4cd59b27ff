//! The keys that a replay leaves to the consumer, because an event of theirs fails and may heal.

use std::{
    collections::{BTreeMap, HashSet},
    hash::BuildHasher,
    time::Duration,
};

use messaging::{
    Received, TopicPartition,
    consumer::{ApplyError, ConsumerOptions},
    group::Group,
};
use telemetry::Reason;

use crate::recovery::Error;

/// A consumer commits its offsets once a second, except during a rebalance.
const COMMIT_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Deferred {
    /// Hashes, because a long backlog can have many keys.
    keys: HashSet<u64>,
    first_offsets: BTreeMap<TopicPartition, i64>,
}

impl Deferred {
    pub(super) fn insert(&mut self, record: &Received) {
        self.keys.insert(self.key_of(record));

        let partition = TopicPartition { topic: record.topic.clone(), partition: record.partition };
        self.first_offsets.entry(partition).or_insert(record.offset);
    }

    pub(super) fn has_key_of(&self, record: &Received) -> bool {
        !self.keys.is_empty() && self.keys.contains(&self.key_of(record))
    }

    /// Fails if the consumer has passed a deferred record. It may have applied that record just before a restore, and
    /// would not return to it.
    pub(super) async fn confirm_unconsumed(
        &self,
        group: &Group,
        consumer: &ConsumerOptions,
    ) -> Result<(), Error> {
        if self.keys.is_empty() {
            return Ok(());
        }
        if group.assigned_topics(&consumer.group).await?.is_none() {
            return Err(ApplyError::unavailable(Reason::plain("the consumer group is rebalancing")).into());
        }
        tokio::time::sleep(COMMIT_DELAY).await;

        let committed = group.committed(&consumer.topics).await?.offsets;
        for (TopicPartition { topic, partition }, offset) in &self.first_offsets {
            if *offset < committed.get(topic, *partition) {
                let message =
                    format!("the consumer has passed the failing record {topic}/{partition}/{offset}");
                return Err(ApplyError::unavailable(Reason::plain(message)).into());
            }
        }
        Ok(())
    }

    fn key_of(&self, record: &Received) -> u64 {
        self.keys.hasher().hash_one((&record.topic, &record.key))
    }
}
