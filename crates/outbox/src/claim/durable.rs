//! Keeps a claim from returning a row that a Postgres crash could still undo.
//!
//! With `synchronous_commit = off`, a row is visible before its commit is on disk. The row cannot record that, because
//! its writer may change the setting after the insert. Only a commit can flush the WAL, and a claim's own commit would
//! release its shards. Each claim therefore follows a short transaction, in the same round trip:
//!
//! 1. `flush_wal.sql` lists the pending rows that no earlier flush is known to cover.
//! 2. If there are such rows, and the WAL has unflushed records, the transaction's commit flushes them.
//! 3. The claim's fetch leaves out the rows that have committed since the first step. The next claim sends them.
//!
//! A flush also covers every row up to the [horizon](super::watermark), because the writers of those rows had already
//! ended. A backlog is therefore listed and flushed once, and not for each batch.

use std::collections::BTreeSet;

use futures::future::try_join3;
use tokio_postgres::Error as DbError;

use super::FetchedRow;
use crate::Session;

/// The most ids that one flush lists. This exceeds the largest default batch, so that an open writer, which holds the
/// horizon back, does not shrink the batches.
const MAX_IDS: i64 = 20_000;
/// The most ids that a session remembers from earlier fetches.
const MAX_FETCHED_IDS: usize = 100_000;

/// The pending rows whose commits are known to be on disk.
pub(super) struct Durable {
    /// Every row up to this id is durable.
    pub(super) through: i64,
    /// Further durable rows, in ascending order.
    ids: Vec<i64>,
}

impl Durable {
    /// Removes the rows that may not be durable, and returns the id of the first one.
    ///
    /// The backlog of a stuck shard can fill the list. `fetched` then keeps the ids that earlier claims have seen,
    /// which this claim's flush has covered too, so that the other shards go on.
    pub(super) fn filter(&self, rows: &mut Vec<FetchedRow>, fetched: &mut BTreeSet<i64>) -> Option<i64> {
        let is_durable =
            |id| id <= self.through || self.ids.binary_search(&id).is_ok() || fetched.contains(&id);
        let removed = Vec::from_iter(rows.extract_if(.., |row| !is_durable(row.key.id)));

        if !self.is_truncated() || fetched.len() > MAX_FETCHED_IDS {
            fetched.clear();
        }
        if self.is_truncated() {
            // A row must never count as durable without its predecessors, so the kept rows are remembered too.
            fetched.extend(rows.iter().chain(&removed).map(|row| row.key.id));
        }
        removed.first().map(|row| row.key.id)
    }

    /// Whether the list has reached its limit, so that it may lack rows that were committed before the claim began.
    pub(super) fn is_truncated(&self) -> bool {
        self.ids.len() as i64 == MAX_IDS
    }
}

/// Flushes the commits of the pending rows, and then runs `begin`, which must begin the claim's transaction.
pub(super) async fn flush_and_begin(session: &Session, begin: &str) -> Result<Durable, DbError> {
    let Session { client, statements, begin_sql, scan, .. } = session;
    let watermarks = &scan.watermarks;
    let above = watermarks.durable_through.max(watermarks.of_all());

    // One message ends the first transaction and begins the second, so that a pooler keeps both on one server. The
    // commit does not wait for a standby, whose outage would otherwise stop publishing.
    let commit_and_begin = format!("set local synchronous_commit = local; commit; {begin}");
    let ((), pending, ()) = try_join3(
        client.batch_execute(begin_sql),
        statements.flush_wal.row(client, &[&above, &MAX_IDS]),
        client.batch_execute(&commit_and_begin),
    )
    .await?;

    let ids: Vec<i64> = pending.try_get("ids")?;
    let through = if ids.is_empty() { watermarks.durable_through } else { watermarks.horizon };
    Ok(Durable { through, ids })
}
