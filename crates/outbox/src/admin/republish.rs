//! Republishes rows whose events Kafka or a consumer has lost.

use std::time::SystemTime;

use database::Decider;
use tokio_postgres::Client;

use crate::{Error, maintenance::require_all_rows};

/// Which published rows to send again. A row must match every field that is set.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The rows of this topic.
    pub topic: Option<String>,
    /// The rows of this aggregate.
    pub aggregate_id: Option<String>,
    /// The rows published at or after this time.
    pub since: Option<SystemTime>,
    /// The rows published before this time.
    pub until: Option<SystemTime>,
    /// The rows with these ids.
    pub ids: Option<Vec<i64>>,
}

const COUNT: &str = "
    select count(*) from outbox
     where published_at >= coalesce($3::timestamptz, '-infinity')
       and published_at < coalesce($4::timestamptz, 'infinity')
       and ($1::text is null or topic = $1) and ($2::text is null or aggregate_id = $2)
       and ($5::bigint[] is null or id = any ($5))";

/// Checks that each of the selection's ids matches only one row. To select two rows that share an id, list it twice.
pub async fn require_unambiguous_ids(client: &Client, selection: &Selection) -> Result<(), Error> {
    let Selection { topic, aggregate_id, since, until, ids: Some(ids) } = selection else { return Ok(()) };
    let sql = include_str!("../../sql/ambiguous_id.sql");
    match client.query_opt(sql, &[topic, aggregate_id, since, until, ids]).await? {
        Some(row) => Err(Error::AmbiguousId(row.try_get("id")?)),
        None => Ok(()),
    }
}

/// Resets the selected rows to pending and returns their number. With `dry_run`, only counts them.
///
/// The rows keep their ids, so consumers skip the events that they have already applied. Publishers wait while this
/// function runs, and then send each aggregate's rows in id order. Writers are not blocked.
///
/// # Errors
/// Returns an error if a statement fails, or while partition maintenance is moving published rows. After an error,
/// nothing has changed.
pub async fn republish(
    client: &mut Client,
    selection: &Selection,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<i64, Error> {
    let Selection { topic, aggregate_id, since, until, ids } = selection;
    if dry_run {
        require_all_rows(client).await?;
        return Ok(client.query_one(COUNT, &[topic, aggregate_id, since, until, ids]).await?.try_get(0)?);
    }
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '30s'; select from outbox_shard order by shard for update")
        .await?;
    require_all_rows(tx.client()).await?;

    let sql = include_str!("../../sql/republish.sql");
    let rows =
        tx.query_one(sql, &[topic, aggregate_id, since, until, &decider.who, &decider.why, ids]).await?;
    tx.commit().await?;
    Ok(rows.try_get(0)?)
}
