//! Marks rows as published after they were read from the replication stream and sent. A row can arrive from the WAL
//! before it is visible in the table, so marking it may have to be retried.

use std::collections::HashSet;

use futures::future::try_join;
use time::OffsetDateTime;
use tokio_postgres::{Client, Row, Statement, types::PgLsn};

use super::Change;
use crate::{
    Error, SessionOptions,
    claim::{RowKey, update_rows},
    connection::configure_session,
    connection::connect_for_relay,
    statements::Query,
};

const SETTLED: &str = "
    select id, created_at from outbox
     where id = any ($1::bigint[]) and created_at between $2 and $3
       and (published_at is not null or parked_at is not null or discarded_at is not null or held)";
/// The id of the oldest open transaction.
const OLDEST_XID: &str = "select pg_snapshot_xmin(pg_current_snapshot())::text::bigint";
pub(crate) const SNAPSHOT: &str = "
    select pg_snapshot_xmax(snapshot)::text::bigint as xmax,
           array(select pg_snapshot_xip(snapshot)::text::bigint & 4294967295) as running
      from pg_current_snapshot() snapshot";
const SAVE_MARKED_LSN: &str = "update outbox_stream set marked_lsn = $1 where marked_lsn < $1";

/// Identifies a row that the replication stream has delivered, so that the row can be marked.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    /// The row's id.
    pub id: i64,
    /// When the row's transaction began.
    pub created_at: OffsetDateTime,
    /// The 32-bit id of the transaction that inserted the row.
    pub xid: u32,
}

impl From<&Change> for Mark {
    fn from(row: &Change) -> Self {
        Self { id: row.id, created_at: row.created_at, xid: row.xid }
    }
}

impl Mark {
    pub(super) fn key(&self) -> RowKey {
        RowKey { id: self.id, created_at: self.created_at }
    }
}

/// A session that collects acknowledged rows and marks them in batches.
pub struct Marks {
    client: Client,
    mark: Query,
    oldest_xid: Statement,
    sent: Vec<Mark>,
    /// The LSN to store in `outbox_stream.marked_lsn` once every row in `sent` is marked.
    upto: Option<u64>,
}

impl Marks {
    /// Connects and prepares the statements.
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        let client = connect_for_relay(options).await?;
        // Turn off synchronous_commit. A Postgres crash may then undo a transaction that marked rows. The rows are then
        // pending and are sent again, which only causes duplicates.
        let plans = include_str!("../../sql/plan_settings.sql").replace("set local", "set");
        configure_session(&client, &format!("{plans}set synchronous_commit = off")).await?;
        let (mark, oldest_xid) =
            try_join(Query::mark_published(&client, true), client.prepare(OLDEST_XID)).await?;
        Ok(Self { client, mark, oldest_xid, sent: Vec::new(), upto: None })
    }

    /// Queues the acknowledged `rows` for marking. `upto`, if given, is an LSN up to which every committed row is now
    /// acknowledged.
    pub fn add(&mut self, rows: &[Mark], upto: Option<u64>) {
        self.sent.extend_from_slice(rows);
        self.upto = self.upto.max(upto);
    }

    /// The number of queued rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sent.len()
    }

    /// Whether there is no row to mark and no LSN to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.upto.is_none()
    }

    /// Marks the queued rows that are visible in the table. The other rows stay queued for the next call. Once no row
    /// is left in the queue, stores and returns the highest LSN that was passed to [`Self::add`].
    ///
    /// # Errors
    /// Returns an error if a statement fails. The session must then be dropped. Any row that stays unmarked is sent
    /// again.
    pub async fn mark(&mut self) -> Result<Option<u64>, Error> {
        let tx = database::session::begin(&mut self.client).await?;
        let keys: Vec<RowKey> = self.sent.iter().map(Mark::key).collect();
        // Read the oldest open transaction id before the update. A transaction with a lower id has ended, so its rows
        // are visible to the update. If the update misses such a row, the row was deleted, and marking it needs no
        // retry.
        let (snapshot, marked) =
            try_join(tx.query_one(&self.oldest_xid, &[]), update_rows(tx.client(), &self.mark, &keys))
                .await?;
        let mut invisible: Vec<Mark> = Vec::new();
        if marked < keys.len() as u64 {
            let (oldest_xid, settled) = (snapshot.try_get(0)?, settled_keys(tx.client(), &keys).await?);
            invisible.extend(
                self.sent
                    .iter()
                    .filter(|row| !settled.contains(&row.key()) && !precedes(row.xid, oldest_xid)),
            );
        }
        let upto = self.upto.filter(|_| invisible.is_empty());
        if let Some(upto) = upto {
            tx.execute(SAVE_MARKED_LSN, &[&PgLsn::from(upto)]).await?;
        }
        tx.commit().await?;
        self.sent = invisible;
        if upto.is_some() {
            self.upto = None;
        }
        Ok(upto)
    }
}

/// Returns the `keys` whose rows are published, parked, discarded or flagged as `held`. The query matches by id, so if
/// ids were reused, the result may also contain rows that are not in `keys`.
pub(super) async fn settled_keys(client: &Client, keys: &[RowKey]) -> Result<HashSet<RowKey>, Error> {
    let (ids, created) = RowKey::columns(keys);
    let rows = client.query(SETTLED, &[&ids, &created.iter().min(), &created.iter().max()]).await?;
    Ok(rows.iter().map(RowKey::of).collect::<Result<_, _>>()?)
}

/// The result of [`SNAPSHOT`].
pub(crate) struct Snapshot {
    xmax: i64,
    running: Vec<i64>,
}

impl Snapshot {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Error> {
        Ok(Self { xmax: row.try_get("xmax")?, running: row.try_get("running")? })
    }

    pub(crate) fn sees(&self, xid: u32) -> bool {
        precedes(xid, self.xmax) && !self.running.contains(&xid.into())
    }
}

/// Whether the 32-bit transaction id `xid` is older than the 64-bit id `other`. Transaction ids wrap around, so the
/// 2^31 ids before `other` count as older.
fn precedes(xid: u32, other: i64) -> bool {
    let other = u32::try_from(other & i64::from(u32::MAX)).unwrap_or_default();
    xid.wrapping_sub(other) > u32::MAX / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xid_comparison_handles_wraparound() {
        assert!(precedes(99, 100) && !precedes(100, 100) && !precedes(101, 100));
        let epoch = 1_i64 << 32;
        assert!(precedes(u32::MAX, epoch + 3) && !precedes(3, epoch + 3));
    }
}
