//! Reads what an outbox has stored about Kafka, and finds the partitions of a key.

use std::collections::{BTreeMap, BTreeSet};

use messaging::{KafkaOptions, Partitioner};
use outbox::kafka::{self, StoredTopic};
use tokio_postgres::Client;

/// An outbox's cluster and layouts. Both are empty before its first send.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoredKafka {
    /// The cluster's id.
    pub cluster: Option<String>,
    /// The layout of each topic.
    pub topics: BTreeMap<String, StoredTopic>,
}

impl StoredKafka {
    /// Returns `None` if this role may not read them.
    pub async fn read(client: &Client) -> Result<Option<Self>, outbox::Error> {
        let may_read = "select where has_table_privilege(to_regclass('outbox_control'), 'select')
                                 and has_table_privilege(to_regclass('outbox_topics'), 'select')";
        if client.query_typed_opt(may_read, &[]).await?.is_none() {
            return Ok(None);
        }
        Ok(Some(Self { cluster: kafka::cluster(client).await?, topics: kafka::topics(client).await? }))
    }
}

/// The partitions that can have records of `key`, in a topic that has `partitions` now. That count is included, because
/// publishers of version 1.6.0 hash by it.
pub(crate) fn partitions_of_key(
    key: &str,
    stored: Option<&StoredTopic>,
    partitions: usize,
    kafka: &KafkaOptions,
) -> BTreeSet<usize> {
    let partitioner = stored.and_then(|stored| Partitioner::from_property(&stored.partitioner));
    let partitioner = partitioner.unwrap_or_else(|| kafka.partitioner());

    let counts = stored.iter().flat_map(|stored| stored.cuts.iter().map(Vec::len).chain([stored.partitions]));
    let counts = counts.chain([partitions]).filter(|count| (1..=partitions).contains(count));
    counts.map(|count| partitioner.partition_of(key.as_bytes(), count)).collect()
}
