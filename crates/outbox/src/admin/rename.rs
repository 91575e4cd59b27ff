//! Gives an outbox another name.

use database::Decider;
use tokio_postgres::Client;

use super::audit::{Subject, record_decision};
use crate::{
    Error,
    lane::{LANES, LOCK_KEY},
};

/// Returns the outbox's name, which new rows carry in their `outbox-source` header.
pub async fn source_name(client: &Client) -> Result<String, Error> {
    Ok(client.query_typed_one("select outbox_source_name()", &[]).await?.try_get(0)?)
}

/// Renames the outbox, and returns its previous name. New rows carry the new name in their `outbox-source` header.
/// Existing rows keep the old name, because the name is part of an event's identity. With exactly-once delivery, the
/// rename also changes the Kafka transactional ids and the name of the progress topic. That topic records which rows
/// were sent. The rename blocks writers for at most two seconds.
///
/// # Errors
/// Returns an error if the name is invalid, a publisher with exactly-once delivery is active, or a statement fails.
/// After an error, nothing has changed.
pub async fn rename(client: &mut Client, name: &str, decider: Decider<'_>) -> Result<String, Error> {
    let tx = database::session::begin(client).await?;
    let previous = source_name(tx.client()).await?;
    if previous == name {
        return Ok(previous);
    }
    // Refuse the rename while an exactly-once publisher holds the lock of a lane (a fixed group of shards). The rename
    // changes the progress topic, but that publisher would keep storing offsets of the old topic in `outbox_lane`.
    let lock_lanes = format!(
        "select bool_and(pg_try_advisory_xact_lock({LOCK_KEY}, lane)) from generate_series(0, {}) lane",
        LANES - 1
    );
    if !tx.query_one(&lock_lanes, &[]).await?.try_get::<_, bool>(0)? {
        return Err(Error::Invalid {
            field: "publishers with exactly-once delivery",
            rule: "stop before a rename",
        });
    }
    tx.batch_execute("set local lock_timeout = '2s'; update outbox_lane set progress_offset = 0").await?;
    tx.execute("select outbox_set_source($1)", &[&name]).await?;
    record_decision(&tx, "rename", Subject::Detail(&format!("{previous} to {name}")), decider).await?;
    tx.commit().await?;
    Ok(previous)
}
