//! Notices that the cluster or a topic has been replaced under a live producer. librdkafka keeps sending in both cases.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use rdkafka::producer::Producer as _;
use tokio::{task::spawn_blocking, time::Instant};

use super::{
    Client, Producer,
    acks::BrokerId,
    phase::{Kind, Phase},
};
use crate::{Error, admin::TopicDescription, cluster};

/// The time limit of a request that delays a batch, and without which the batch can continue.
const OPTIONAL_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// After a failed verification, batches do without one for this long.
const VERIFY_RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl Producer {
    /// The id of the cluster to which this producer connected, or `None` if the broker reported none. No batch has an
    /// ack once a client has seen another id.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Fails if a client has seen another cluster. This compares cached ids, and sends no request.
    pub async fn check_cluster(&self) -> Result<(), Error> {
        let Some(expected) = &self.cluster_id else { return Ok(()) };
        let lease = self.pool.lease().await;
        let check = |client: &Client| {
            let found = cluster::known_id(client.handle.client());
            cluster::compare_clusters(&self.options, expected, found.as_deref())
        };
        check(&self.first)?;
        lease.clients(&self.first).into_iter().try_for_each(check)
    }

    /// What the broker last reported about `topic` in [`Self::describe_topics`] or [`Self::verify_topics`].
    #[must_use]
    pub fn description(&self, topic: &str) -> Option<TopicDescription> {
        self.topics.description(topic)
    }

    /// Queries the ids and partition counts of `topics`, and refreshes the metadata if a count has changed.
    pub async fn describe_topics(&mut self, topics: &[&str], timeout: Duration) -> Result<(), Error> {
        self.describe_at(None, topics, timeout).await?;

        let has_changed = |topic: &&str| {
            self.description(topic).is_some_and(|found| Some(found.partitions) != self.partitions(topic))
        };
        if topics.iter().any(has_changed) {
            self.refresh_topics(timeout).await?;
        }
        self.check_cluster().await
    }

    /// Call this after a send. It queries those of `topics` that may have been recreated, because an ack's offset was
    /// a partition's first or went backwards, or because a connection was lost. A later call repeats a failed query.
    pub async fn verify_topics(&mut self, topics: &[&str]) {
        if self.acks.take_lost_connection() {
            self.topics.doubt_all();
        }
        let doubted = Vec::from_iter(topics.iter().copied().filter(|topic| self.topics.is_doubted(topic)));
        if doubted.is_empty() || Instant::now() < self.next_verify_at {
            return;
        }

        // The broker that has just sent an ack is reachable, and knows the topic that it has written to.
        let broker = self.acks.brokers().into_iter().flatten().next();
        if let Err(error) = self.describe_at(broker, &doubted, OPTIONAL_REQUEST_TIMEOUT).await {
            tracing::info!(
                error = telemetry::chain(&error),
                "failed to verify the topics' ids; retrying later"
            );
            self.next_verify_at = Instant::now() + VERIFY_RETRY_INTERVAL;
        }
    }

    async fn describe_at(
        &mut self,
        broker: Option<BrokerId>,
        topics: &[&str],
        timeout: Duration,
    ) -> Result<(), Error> {
        let handle = Arc::clone(&self.first.handle);
        let names = topics.iter().copied().map(str::to_owned).collect();
        let found =
            spawn_blocking(move || cluster::describe_at(handle.client(), broker, names, timeout)).await??;

        for topic in topics {
            self.topics.set_description(topic, found.get(*topic).copied());
        }
        Ok(())
    }

    /// Refreshes a client's metadata before its first record for an added partition. Each client has its own metadata,
    /// and refuses a record for a partition that it does not know. Such a refusal also reports a failed refresh.
    pub(super) async fn announce_added_partitions(&self, phase: &Phase<'_>) {
        if phase.kind == Kind::Warm {
            return;
        }
        let targets = phase.selection.chosen.iter().map(|one| one.target);
        let added = targets.filter(|target| self.topics.is_added(target.partition));
        let wanted: BTreeSet<_> =
            added.map(|target| (target.connection.client, self.topics.name(target.partition))).collect();

        let requests = wanted.into_iter().map(|(client, topic)| {
            let handle = Arc::clone(&phase.clients[client].handle);
            let topic = topic.to_owned();
            spawn_blocking(move || {
                drop(handle.client().fetch_metadata(Some(&topic), OPTIONAL_REQUEST_TIMEOUT))
            })
        });
        join_all(Vec::from_iter(requests)).await;
    }
}
