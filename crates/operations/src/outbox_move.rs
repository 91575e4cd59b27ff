//! Makes an outbox accept another Kafka cluster. No step needs the old cluster.

use std::time::Duration;

use database::Decider;
use messaging::{KafkaOptions, admin};

use crate::{Database, Error, Result, error::Context};

const KAFKA_TIMEOUT: Duration = Duration::from_secs(10);
/// A publisher whose cluster is lost holds its claim until its send deadline, which is at most 20 seconds by default.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the id of the cluster that `kafka` reaches.
pub async fn cluster_id(kafka: &KafkaOptions) -> Result<String> {
    let step = format!("cannot read the cluster id from {}", kafka.brokers);
    let id = admin::cluster_id(kafka, KAFKA_TIMEOUT).await.context(step)?;
    id.ok_or_else(|| Error::Invalid(format!("{} reports no cluster id", kafka.brokers)))
}

/// Stores `cluster` in the outbox of `database`, and returns the cluster that it had before.
pub async fn move_outbox(
    database: &Database,
    cluster: &str,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Option<String>> {
    let mut client = database.open_outbox().await?;
    let previous = outbox::kafka::cluster(&client).await?;
    if dry_run || previous.as_deref() == Some(cluster) {
        return Ok(previous);
    }

    // A suspended command must not keep the shards from the publishers.
    outbox::connection::limit_silence(&client, CLAIM_TIMEOUT).await?;
    Ok(outbox::kafka::move_to(&mut client, cluster, CLAIM_TIMEOUT, decider).await?)
}
