//! Row counts and gauges of an outbox, for operators, dashboards and tests.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};
use tokio_postgres::Client;

use crate::{Error, install::repair::lacks_rows};

/// The number of rows in each state. Counting reads the whole table, so use [`Gauges`] for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// All rows.
    pub total: i64,
    /// Rows that are waiting for their first attempt or for a retry.
    pub pending: i64,
    /// Rows that the broker has acknowledged.
    pub published: i64,
    /// Rows that need an operator's decision.
    pub parked: i64,
    /// Rows that an operator has discarded.
    pub discarded: i64,
}

/// The metrics of an outbox.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Gauges {
    /// The number of rows waiting to be published, which is the sum of three counts. The rows that are ready to send
    /// are counted up to 10,000, and estimated from their ids beyond that. The held rows, which wait for a retry or
    /// behind a rejected row, are counted up to 100,000. The requeued rows, which are old rows that have become pending
    /// again, are also counted up to 100,000.
    pub pending: i64,
    /// The age of the oldest pending row in seconds, or 0 if no row is pending. Rows behind a parked row are ignored.
    pub oldest_pending_age_s: f64,
    /// The number of parked rows.
    pub parked: i64,
    /// The bytes of WAL that this database's slowest replication slot retains, or 0 without a slot.
    pub slot_lag_bytes: f64,
    /// The id of the oldest pending row that can be sent.
    pub first_pending: Option<i64>,
    /// Whether an operator has paused publishing.
    pub paused: bool,
}

/// Reads the gauges. The cost does not grow with the number of published rows.
pub async fn gauges(client: &mut Client) -> Result<Gauges, Error> {
    // Carry the session's lock timeout into the transaction, because a connection shared among outboxes needs it.
    let lock_timeout: String = client.query_typed_one("show lock_timeout", &[]).await?.try_get(0)?;
    let tx = database::session::begin(client).await?;
    // Apply the planner settings, because Postgres would otherwise read the whole table with a parallel scan.
    tx.batch_execute(include_str!("../../sql/plan_settings.sql")).await?;
    tx.batch_execute(&format!("set local lock_timeout = '{lock_timeout}'")).await?;
    let row = tx.query_one(include_str!("../../sql/gauges.sql"), &[]).await?;
    tx.commit().await?;
    Ok(Gauges {
        pending: row.try_get("pending")?,
        oldest_pending_age_s: row.try_get("oldest_pending_age_s")?,
        parked: row.try_get("parked")?,
        slot_lag_bytes: row.try_get("slot_lag_bytes")?,
        first_pending: row.try_get("first_pending")?,
        paused: row.try_get::<_, Option<bool>>("paused")?.ok_or_else(|| lacks_rows("outbox_control"))?,
    })
}

/// Describes the outbox's pause, with its author and reason. Returns `None` if it is not paused.
pub async fn pause_reason(client: &Client) -> Result<Option<String>, Error> {
    let sql =
        "select paused_by, coalesce(paused_why, '') as why from outbox_control where paused_at is not null";
    let describe =
        |row: &tokio_postgres::Row| Ok(describe_pause(row.try_get("paused_by")?, row.try_get("why")?));
    client.query_typed(sql, &[]).await?.first().map(describe).transpose()
}

/// Describes the pause of an outbox or of a consumer.
#[must_use]
pub fn describe_pause(who: &str, why: &str) -> String {
    match why {
        "" => format!("paused by {who:?}, who gave no reason"),
        _ => format!("paused by {who:?}, with the reason {why:?}"),
    }
}

/// Counts the rows by state.
pub async fn status(client: &Client) -> Result<Status, Error> {
    let row = client.query_one(include_str!("../../sql/status.sql"), &[]).await?;
    Ok(Status {
        total: row.try_get("total")?,
        pending: row.try_get("pending")?,
        published: row.try_get("published")?,
        parked: row.try_get("parked")?,
        discarded: row.try_get("discarded")?,
    })
}

/// Whether a row that is older than `age` still waits for a publisher. Parked rows do not count.
pub async fn has_pending_older_than(db: &DatabaseConnection, age: Duration) -> Result<bool, DbErr> {
    let tx = database::session::begin_on_pool(db).await?;
    tx.execute_unprepared(include_str!("../../sql/plan_settings.sql")).await?;
    let sql = include_str!("../../sql/pending_older_than.sql");
    let found = tx
        .query_one_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [age.as_secs_f64().into()]))
        .await?;
    tx.commit().await?;
    Ok(found.is_some())
}
