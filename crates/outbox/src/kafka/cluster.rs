//! The Kafka cluster to which an outbox publishes.

use std::time::Duration;

use database::Decider;
use tokio_postgres::{Client, types::Type};

use super::{begin_durable, lock_all_shards};
use crate::{
    Error,
    admin::audit::{Subject, record_decision},
};

/// Returns the id of the outbox's cluster, or `None` before its first send.
pub async fn cluster(client: &Client) -> Result<Option<String>, Error> {
    Ok(client.query_typed_one("select kafka_cluster from outbox_control", &[]).await?.try_get(0)?)
}

/// Stores `id` unless the outbox has a cluster. Returns the stored id, which the caller must compare with its own.
pub async fn bind_cluster(client: &mut Client, id: &str) -> Result<String, Error> {
    if let Some(stored) = cluster(client).await? {
        return Ok(stored);
    }

    let tx = begin_durable(client).await?;
    let bind =
        "update outbox_control set kafka_cluster = coalesce(kafka_cluster, $1) returning kafka_cluster";
    let stored = tx.query_typed_one(bind, &[(&id, Type::TEXT)]).await?.try_get(0)?;
    tx.commit().await?;
    Ok(stored)
}

/// Makes `id` the outbox's cluster, and returns the previous one. Publishers then bind each topic afresh, with the
/// partitioner that it had. Nothing changes if the outbox already has that cluster.
///
/// # Errors
/// Returns [`Error::ClaimsRunning`] if a claim outlasts `limit`. After an error, nothing has changed.
pub async fn move_to(
    client: &mut Client,
    id: &str,
    limit: Duration,
    decider: Decider<'_>,
) -> Result<Option<String>, Error> {
    let tx = database::session::begin(client).await?;
    // A running claim could otherwise mark rows, or store a lane's offset, for the old cluster after the move.
    lock_all_shards(&tx, limit).await?;
    let lock = "select kafka_cluster from outbox_control for update";
    let previous: Option<String> = tx.query_typed_one(lock, &[]).await?.try_get(0)?;
    if previous.as_deref() == Some(id) {
        return Ok(previous);
    }

    let store = "update outbox_control
                    set kafka_cluster = $1, kafka_revision = kafka_revision + 1,
                        kafka_problem = null, kafka_problem_at = null";
    tx.execute_typed(store, &[(&id, Type::TEXT)]).await?;
    tx.batch_execute(
        "update outbox_topics set topic_id = null, partitions = null, cuts = '[]', problem = null;
         update outbox_lane set progress_offset = 0",
    )
    .await?;

    let detail = format!("{} to {id}", previous.as_deref().unwrap_or("no cluster"));
    record_decision(&tx, "move", Subject::Detail(&detail), decider).await?;
    tx.commit().await?;
    Ok(previous)
}
