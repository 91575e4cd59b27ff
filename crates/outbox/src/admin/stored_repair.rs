//! Stores the repair of a compacted topic's keys in the outbox, so that any publisher completes it.

use database::Decider;
use tokio_postgres::{Client, types::Type};

use super::{Selection, compaction::newest_of_keys, republish::requeue};
use crate::{Error, maintenance::require_all_rows};

const LOCK_SHARDS: &str = "
    select from outbox_shard where shard in (select shard from outbox where id = any ($1))
     order by shard for update";

/// The lock is the CDC leader's. While this transaction holds it, no publisher sends rows without locking their shards.
const EXCLUDE_LEADER: &str = "
    select case when exists (select from outbox_shard where streamed)
                then pg_try_advisory_xact_lock(hashtext('brew_outbox_stream'), 0)
                else true end";

/// Makes sure that Kafka still gets the newest row of each key that one of the rows `ids` has in one of `topics`. The
/// shards are locked meanwhile, so a pending row has yet to be sent, and no newer row can overtake a requeued one.
///
/// Returns false, and changes nothing, while a CDC leader is running, because its stream ignores the shard locks.
///
/// # Errors
/// Returns an error if a statement fails, or while partition maintenance is moving published rows.
pub async fn store_repair(
    client: &mut Client,
    ids: &[i64],
    topics: &[String],
    decider: Decider<'_>,
) -> Result<bool, Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '5s'").await?;
    if !tx.query_one(EXCLUDE_LEADER, &[]).await?.try_get::<_, bool>(0)? {
        tx.rollback().await?;
        return Ok(false);
    }
    tx.client().query_typed(LOCK_SHARDS, &[(&ids, Type::INT8_ARRAY)]).await?;
    require_all_rows(tx.client()).await?;

    let keys = newest_of_keys(tx.client(), ids, topics).await?;
    let overtaken = keys.iter().filter(|newest| newest.is_published && newest.id != newest.first_id);
    let requeued: Vec<i64> = overtaken.map(|newest| newest.id).collect();
    if !requeued.is_empty() {
        requeue(tx.client(), &Selection { ids: Some(requeued), ..Selection::default() }, decider).await?;
    }
    tx.commit().await?;
    Ok(true)
}
