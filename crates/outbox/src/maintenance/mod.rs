//! Partition maintenance. A run has three steps:
//!
//! 1. Create the missing daily partitions, including partitions for the coming days. Move rows from the default
//!    partition into them.
//! 2. Index the unsettled rows of past days. A row is **settled** once it is published or discarded.
//! 3. Drop the partitions whose rows have all been settled for longer than the retention period.
//!
//! A step that locks the table has a lock timeout and a statement timeout. If either timeout expires, the step is
//! postponed to the next run, and the report gives the reason. No row is lost when a step is postponed, because the
//! rows stay where they are until a run succeeds.

mod partitions;
mod prune;

pub(crate) use partitions::COLUMNS;

use std::time::Duration;

use time::Date;
use tokio_postgres::{
    Client, Error as DbError, Transaction,
    error::{Severity, SqlState},
};

use crate::Error;

/// The SQL condition for a row that is neither published nor discarded. The queries and the partial index use the same
/// text, so that the planner can use the index.
const UNSETTLED: &str = "published_at is null and discarded_at is null";

/// The settings of partition maintenance.
#[derive(Debug, Clone, Copy)]
pub struct MaintenanceOptions {
    /// The number of days after today for which partitions are created.
    pub days_ahead: u16,
    /// How long to keep a row after it is published or discarded. A partition is dropped once all its rows have
    /// expired. `None` drops nothing.
    pub retention: Option<Duration>,
    /// The longest time to wait for a lock on the outbox table. Other sessions that use the table are blocked during
    /// that wait.
    pub lock_timeout: Duration,
    /// The time limit for each statement while the table is locked.
    pub statement_timeout: Duration,
}

/// The result of one run of partition maintenance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaintenanceReport {
    /// The partitions that were attached.
    pub made: Vec<String>,
    /// The number of rows moved out of the default partition.
    pub moved: u64,
    /// The partitions that were dropped, each with its row count.
    pub pruned: Vec<(String, i64)>,
    /// The tables whose maintenance was postponed to the next run, each with the reason.
    pub left: Vec<(String, String)>,
}

impl MaintenanceReport {
    /// Unwraps the `result` of a maintenance step on `table`. If Postgres rejected the step's statement, records the
    /// step as postponed and returns `None`, so that the run continues.
    fn ok_or_postpone<T>(&mut self, table: &str, result: Result<T, DbError>) -> Result<Option<T>, DbError> {
        let Err(error) = result else { return result.map(Some) };
        let refusal = error.as_db_error().filter(|server| server.parsed_severity() == Some(Severity::Error));
        let reason = contention(&error).or(refusal.map(|server| server.message()));
        let Some(reason) = reason else { return Err(error) };
        self.left.push((table.to_owned(), reason.to_owned()));
        Ok(None)
    }
}

/// Runs partition maintenance once. Does nothing while another session is running it. It is safe to cancel.
///
/// # Errors
/// Returns an error if the connection fails. A step that fails for one partition is listed in
/// [`MaintenanceReport::left`] instead.
pub async fn maintain_partitions(
    client: &mut Client,
    options: MaintenanceOptions,
) -> Result<MaintenanceReport, Error> {
    let lock = "select pg_try_advisory_lock(hashtextextended('outbox upkeep', 0))";
    if !client.query_one(lock, &[]).await?.try_get::<_, bool>(0)? {
        return Ok(MaintenanceReport::default());
    }
    let report = run_steps(client, options).await;
    let unlock = client.execute("select pg_advisory_unlock(hashtextextended('outbox upkeep', 0))", &[]).await;
    let report = report?;
    unlock?;
    Ok(report)
}

async fn run_steps(client: &mut Client, options: MaintenanceOptions) -> Result<MaintenanceReport, Error> {
    let mut report = MaintenanceReport::default();
    partitions::create_missing(client, options, &mut report).await?;
    prune::index_past_days(client, options, &mut report).await?;
    if let Some(retention) = options.retention {
        prune::drop_expired(client, options, retention, &mut report).await?;
    }
    Ok(report)
}

/// Begins a transaction that times out instead of blocking other sessions indefinitely.
async fn begin_with_timeouts(
    client: &mut Client,
    options: MaintenanceOptions,
) -> Result<Transaction<'_>, DbError> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute(&format!(
        "set local lock_timeout = {}; set local statement_timeout = {}",
        options.lock_timeout.as_millis(),
        options.statement_timeout.as_millis()
    ))
    .await?;
    Ok(tx)
}

/// Returns a short name for `error` if contention with other sessions caused it.
fn contention(error: &DbError) -> Option<&'static str> {
    match *error.code()? {
        SqlState::LOCK_NOT_AVAILABLE => Some("lock timeout"),
        SqlState::QUERY_CANCELED => Some("statement timeout"),
        SqlState::T_R_DEADLOCK_DETECTED => Some("deadlock"),
        _ => None,
    }
}

/// Returns the names of the attached daily partitions, oldest first.
async fn daily_partitions(client: &Client) -> Result<Vec<String>, DbError> {
    let rows = client.query(include_str!("../../sql/partitions.sql"), &[]).await?;
    rows.iter().map(|row| row.try_get("relname")).collect()
}

/// Returns a name such as `outbox_20261202`. These names sort by date.
fn partition_name(day: Date) -> String {
    format!("outbox_{:04}{:02}{:02}", day.year(), u8::from(day.month()), day.day())
}
