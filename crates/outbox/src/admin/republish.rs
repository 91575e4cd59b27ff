//! Republishes rows whose events Kafka or a consumer has lost.

use std::time::SystemTime;

use database::Decider;
use tokio_postgres::{Client, types::ToSql};

use crate::{Error, maintenance::require_all_rows};

/// Which published rows to send again. A row must match every field that is set.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The rows of this topic.
    pub topic: Option<String>,
    /// The rows of this aggregate.
    pub aggregate_id: Option<String>,
    /// The rows created at or after this time.
    pub since: Option<SystemTime>,
    /// The rows created before this time.
    pub until: Option<SystemTime>,
    /// The rows with these ids.
    pub ids: Option<Vec<i64>>,
    /// The rows last published at or after this time. Republishing a row changes that time.
    pub published_since: Option<SystemTime>,
    /// The rows last published before this time.
    pub published_until: Option<SystemTime>,
}

impl Selection {
    /// The parameters $1 to $7 of each query that takes a selection, followed by `more`.
    pub(super) fn parameters<'a>(&'a self, more: &[&'a (dyn ToSql + Sync)]) -> Vec<&'a (dyn ToSql + Sync)> {
        let Self { topic, aggregate_id, since, until, ids, published_since, published_until } = self;
        let own: [&(dyn ToSql + Sync); _] =
            [topic, aggregate_id, since, until, ids, published_since, published_until];
        [&own, more].concat()
    }
}

/// The rows that match a [`Selection`].
pub struct SelectedRows {
    /// The number of rows that [`republish`] would send again.
    pub published: i64,
    /// The number of pending, parked and discarded rows, which [`republish`] leaves alone.
    pub unpublished: i64,
    /// The earliest creation time of the published rows.
    pub first_created: Option<SystemTime>,
}

/// Counts the rows that match `selection`.
///
/// # Errors
/// Returns an error if a statement fails, or while partition maintenance is moving published rows.
pub async fn count_selected(client: &Client, selection: &Selection) -> Result<SelectedRows, Error> {
    require_all_rows(client).await?;

    let row =
        client.query_one(include_str!("../../sql/count_selected.sql"), &selection.parameters(&[])).await?;
    Ok(SelectedRows {
        published: row.try_get("published")?,
        unpublished: row.try_get("unpublished")?,
        first_created: row.try_get("first_created")?,
    })
}

/// Checks that each of the selection's ids matches only one row. To select two rows that share an id, list it twice.
pub async fn require_unambiguous_ids(client: &Client, selection: &Selection) -> Result<(), Error> {
    if selection.ids.is_none() {
        return Ok(());
    }
    match client.query_opt(include_str!("../../sql/ambiguous_id.sql"), &selection.parameters(&[])).await? {
        Some(row) => Err(Error::AmbiguousId(row.try_get("id")?)),
        None => Ok(()),
    }
}

/// Resets the selected rows to pending and returns their number.
///
/// The rows keep their ids, so consumers skip the events whose ids they still have. Publishers wait while this
/// function runs, and then send each aggregate's rows in id order. Writers are not blocked.
///
/// # Errors
/// Returns an error if a statement fails, or while partition maintenance is moving published rows. After an error,
/// nothing has changed.
pub async fn republish(
    client: &mut Client,
    selection: &Selection,
    decider: Decider<'_>,
) -> Result<i64, Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '30s'; select from outbox_shard order by shard for update")
        .await?;
    require_all_rows(tx.client()).await?;

    let rows = requeue(tx.client(), selection, decider).await?;
    tx.commit().await?;
    Ok(rows)
}

/// The caller's transaction must have locked the shards of the selected rows.
pub(super) async fn requeue(
    client: &Client,
    selection: &Selection,
    decider: Decider<'_>,
) -> Result<i64, Error> {
    let parameters = selection.parameters(&[&decider.who, &decider.why]);
    Ok(client.query_one(include_str!("../../sql/republish.sql"), &parameters).await?.try_get(0)?)
}
