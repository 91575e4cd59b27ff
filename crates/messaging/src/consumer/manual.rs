//! A group member whose caller positions and pauses each partition.

use std::sync::atomic::Ordering::Relaxed;

use rdkafka::consumer::{CommitMode, Consumer as _};
use tokio_util::sync::CancellationToken;

use super::{
    client::{Client, commit_list, list_of},
    options::ConsumerOptions,
};
use crate::{Error, KafkaOptions, Offsets, Received, TopicPartition};

/// One member of a consumer group. Rebalances happen only inside [`Self::receive`]. The caller reports the lag.
pub struct ManualMember {
    client: Client,
}

impl ManualMember {
    /// Joins the group in the background.
    pub fn new(kafka: &KafkaOptions, options: &ConsumerOptions) -> Result<Self, Error> {
        Client::new(kafka, options, &options.group).map(Self::of)
    }

    fn of(client: Client) -> Self {
        client.context().is_manual.store(true, Relaxed);
        Self { client }
    }

    /// Leaves the group, and joins it again with a new client. Returns `None` after `shutdown`.
    pub async fn replace(self, shutdown: &CancellationToken) -> Option<Self> {
        self.client.replace(shutdown).await.map(Self::of)
    }

    /// Keeps the password up to date. Completes when new certificates or a recreated topic require [`Self::replace`].
    pub fn until_outdated(&self) -> impl Future<Output = ()> + use<> {
        self.client.until_outdated()
    }

    /// Whether only [`Self::replace`] can show that the ACLs allow a denied topic again.
    #[must_use]
    pub fn is_denial_check_due(&self) -> bool {
        self.client.is_denial_check_due()
    }

    /// Returns the current error if only an operator can fix it.
    #[must_use]
    pub fn lasting_error(&self) -> Option<String> {
        self.client.lasting_error()
    }

    /// Returns the next record, or `None` after a transient error. It is cancellation safe. It stays pending instead of
    /// returning a record of a recreated topic, so the caller must also await [`Self::until_outdated`].
    pub async fn receive(&self) -> Result<Option<Received>, Error> {
        self.client.receive().await
    }

    /// The number of rebalances that have changed this member's partitions.
    #[must_use]
    pub fn rebalances(&self) -> usize {
        self.client.context().rebalances.load(Relaxed)
    }

    /// Whether the member has owned `name` without a break since [`Self::take_assigned`] returned it.
    #[must_use]
    pub fn has_kept(&self, name: &TopicPartition) -> bool {
        self.client.expected().get(&name.topic, name.partition).is_some()
    }

    /// Returns the partitions that were assigned since the last call. They are paused.
    #[must_use]
    pub fn take_assigned(&self) -> Vec<TopicPartition> {
        names(self.client.expected().take_unknown())
    }

    /// Returns the partitions that librdkafka does not fetch. [`Self::seek`] restarts them.
    #[must_use]
    pub fn take_stalled(&self) -> Vec<TopicPartition> {
        names(self.client.context().take_stalled())
    }

    /// Discards the prefetched records of `name`, and reads on from `offset`.
    pub fn seek(&self, name: &TopicPartition, offset: i64) -> Result<(), Error> {
        self.client.expected().set(&name.topic, name.partition, offset);
        self.client
            .reassign(|topic, partition| partition == name.partition && topic == name.topic)
            .map_err(Error::kafka("failed to position a partition"))
    }

    /// Stops or resumes fetching `name`.
    pub fn set_paused(&self, name: &TopicPartition, is_paused: bool) -> Result<(), Error> {
        let list = list_of(std::slice::from_ref(name));
        let result = if is_paused { self.client.inner.pause(&list) } else { self.client.inner.resume(&list) };
        result.map_err(Error::kafka("failed to pause or resume a partition"))
    }

    /// The offset after each partition's last received record or transaction marker.
    #[must_use]
    pub fn positions(&self) -> Offsets {
        self.client.positions()
    }

    /// The log start offset from the latest fetch of `name`.
    #[must_use]
    pub fn log_start(&self, name: &TopicPartition) -> Option<i64> {
        self.client.log_start(&name.topic, name.partition)
    }

    /// Has librdkafka commit `offset` within a second, or when the member gives up the partition.
    pub fn store_offset(&self, name: &TopicPartition, offset: i64) {
        self.client.store_offsets(&Offsets::from_iter([(name.topic.as_str(), name.partition, offset)]));
    }

    /// Commits `offset` in the background. Unlike [`Self::store_offset`], this also commits an equal or lower offset.
    pub fn commit(&self, name: &TopicPartition, offset: i64) {
        let list = commit_list([(name.topic.as_str(), name.partition, offset)]);
        if let Err(error) = list.and_then(|list| self.client.inner.commit(&list, CommitMode::Async)) {
            tracing::debug!(%error, "failed to commit an offset");
        }
    }
}

fn names(partitions: impl IntoIterator<Item = (String, i32)>) -> Vec<TopicPartition> {
    partitions.into_iter().map(|(topic, partition)| TopicPartition { topic, partition }).collect()
}
