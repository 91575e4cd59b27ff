//! Marks the rows that the stream has sent. The WAL can show a row before the table does, so a mark may have to wait.

use std::collections::HashSet;

use futures::future::try_join;
use time::OffsetDateTime;
use tokio_postgres::{Client, Statement, types::PgLsn};

use super::{Change, lsn};
use crate::{
    Error, SessionOptions,
    claim::{RowKey, update_rows},
    connect,
    connection::configure_session,
    statements::Query,
};

const SETTLED: &str = "
    select id, created_at from outbox
     where id = any ($1::bigint[]) and created_at between $2 and $3
       and (published_at is not null or parked_at is not null or discarded_at is not null or held)";
/// The oldest transaction that has not ended.
const OLDEST: &str = "select pg_snapshot_xmin(pg_current_snapshot())::text::bigint";
const SNAPSHOT: &str = "
    select pg_snapshot_xmax(snapshot)::text::bigint as xmax,
           array(select pg_snapshot_xip(snapshot)::text::bigint & 4294967295) as running
      from pg_current_snapshot() snapshot";
const UPTO: &str = "update outbox_stream set marked_lsn = $1 where marked_lsn < $1";

/// A row that is in Kafka.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    /// The row's id.
    pub id: i64,
    /// When its transaction began.
    pub created_at: OffsetDateTime,
    /// Its transaction's id, without the epoch.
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

/// Rows that are in Kafka and not marked yet.
pub struct Marks {
    client: Client,
    mark: Query,
    oldest: Statement,
    sent: Vec<Mark>,
    upto: Option<u64>,
}

impl Marks {
    /// Connects.
    ///
    /// # Errors
    /// As of [`connect`].
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        let client = connect(options).await?;
        // As of a claim's marks: one that is lost costs a repeat, and the position is lost with it.
        let plans = include_str!("../../sql/plan_settings.sql").replace("set local", "set");
        configure_session(&client, &format!("{plans}set synchronous_commit = off")).await?;
        let (mark, oldest) = try_join(Query::mark_published(&client, true), client.prepare(OLDEST)).await?;
        Ok(Self { client, mark, oldest, sent: Vec::new(), upto: None })
    }

    /// `rows` are acknowledged; with them, if given, all is that was committed up to `upto`.
    pub fn add(&mut self, rows: &[Mark], upto: Option<u64>) {
        self.sent.extend_from_slice(rows);
        self.upto = self.upto.max(upto);
    }

    /// How many rows wait to be marked.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sent.len()
    }

    /// Whether nothing waits to be marked, nor to be told of.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.upto.is_none()
    }

    /// Marks what was added, as far as the table shows it. Returns up to where all is marked, if that is further than
    /// before; rows that are not seen yet are left for the next call, and hold it back.
    ///
    /// # Errors
    /// The session is of no more use; what was added is marked or not, and sent again if not.
    pub async fn mark(&mut self) -> Result<Option<u64>, Error> {
        let tx = database::session::begin(&mut self.client).await?;
        let keys: Vec<RowKey> = self.sent.iter().map(Mark::key).collect();
        // The snapshot is read first. A transaction that had ended by then is visible to the mark, or its row is gone.
        let (oldest, marked) =
            try_join(tx.query_one(&self.oldest, &[]), update_rows(tx.client(), &self.mark, &keys)).await?;
        let mut unseen: Vec<Mark> = Vec::new();
        if marked < keys.len() as u64 {
            let (oldest, settled) = (oldest.try_get(0)?, settled(tx.client(), &keys).await?);
            unseen.extend(
                self.sent.iter().filter(|row| !settled.contains(&row.key()) && !ended(row.xid, oldest)),
            );
        }
        let upto = self.upto.filter(|_| unseen.is_empty());
        if let Some(upto) = upto {
            let upto: PgLsn = lsn(upto);
            tx.execute(UPTO, &[&upto]).await?;
        }
        tx.commit().await?;
        self.sent = unseen;
        if upto.is_some() {
            self.upto = None;
        }
        Ok(upto)
    }
}

/// A set that contains those of `keys` whose rows are published, parked, discarded or held.
pub(super) async fn settled(client: &Client, keys: &[RowKey]) -> Result<HashSet<RowKey>, Error> {
    let (ids, created) = RowKey::columns(keys);
    let rows = client.query(SETTLED, &[&ids, &created.iter().min(), &created.iter().max()]).await?;
    Ok(rows.iter().map(RowKey::of).collect::<Result<_, _>>()?)
}

/// The ids of those `rows` whose transactions are not visible yet.
pub(super) async fn unseen(client: &Client, rows: &[Mark]) -> Result<HashSet<i64>, Error> {
    let snapshot = client.query_typed_one(SNAPSHOT, &[]).await?;
    let (xmax, running): (i64, Vec<i64>) = (snapshot.try_get("xmax")?, snapshot.try_get("running")?);
    let unseen = rows.iter().filter(|row| !ended(row.xid, xmax) || running.contains(&row.xid.into()));
    Ok(unseen.map(|row| row.id).collect())
}

/// Whether transaction `xid` had ended when `oldest` was the oldest that had not. Ids go round; half of them are past.
fn ended(xid: u32, oldest: i64) -> bool {
    let oldest = u32::try_from(oldest & i64::from(u32::MAX)).unwrap_or_default();
    xid.wrapping_sub(oldest) > u32::MAX / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_end_in_the_order_of_ids_that_go_round() {
        assert!(ended(99, 100) && !ended(100, 100) && !ended(101, 100));
        let epoch = 1_i64 << 32;
        assert!(ended(u32::MAX, epoch + 3) && !ended(3, epoch + 3));
    }
}
