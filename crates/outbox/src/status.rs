//! Figures about an outbox, for people and tests.

use std::time::Duration;

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};
use tokio_postgres::Client;

use crate::Error;

/// How many rows are in which state. Counts the whole table: not for a dashboard's every scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// All rows.
    pub total: i64,
    /// Not tried yet, or tried without the row's fault.
    pub pending: i64,
    /// Acknowledged by the broker.
    pub published: i64,
    /// Held back until somebody looks.
    pub parked: i64,
    /// Given up by somebody.
    pub discarded: i64,
}

/// What a dashboard shows of an outbox.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Gauges {
    /// Rows that wait; of those that are ready more than 10,000 are reckoned, and of those that are held back no more
    /// than 100,000 counted.
    pub pending: i64,
    /// Age of the oldest row that waits, unless behind a parked one; 0 when none does.
    pub oldest_pending_age_s: f64,
    /// Rows for a person.
    pub parked: i64,
    /// Bytes of the log that the replication slot of this database that is furthest behind keeps on the disk; 0 when
    /// there is none.
    pub slot_lag_bytes: f64,
    /// The first row that waits and could be sent, by its id.
    pub first_pending: Option<i64>,
    /// Nothing is published until somebody says so.
    pub paused: bool,
}

/// Reads them; what it costs does not grow with the published rows.
///
/// # Errors
/// The database's.
pub async fn gauges(client: &mut Client) -> Result<Gauges, Error> {
    let look = database::session::begin(client).await?;
    // Left to itself the planner reads the whole table, with as many cores as it may have.
    look.batch_execute(include_str!("../sql/plan_settings.sql")).await?;
    let row = look.query_one(include_str!("../sql/gauges.sql"), &[]).await?;
    look.commit().await?;
    Ok(Gauges {
        pending: row.try_get(0)?,
        oldest_pending_age_s: row.try_get(1)?,
        parked: row.try_get(2)?,
        slot_lag_bytes: row.try_get(3)?,
        first_pending: row.try_get(4)?,
        paused: row.try_get(5)?,
    })
}

/// Counts the rows by state.
///
/// # Errors
/// The database's.
pub async fn status(client: &Client) -> Result<Status, Error> {
    let row = client.query_one(include_str!("../sql/status.sql"), &[]).await?;
    Ok(Status {
        total: row.try_get(0)?,
        pending: row.try_get(1)?,
        published: row.try_get(2)?,
        parked: row.try_get(3)?,
        discarded: row.try_get(4)?,
    })
}

/// Whether a row that is older than `age` still waits for a publisher. Parked rows do not count.
///
/// # Errors
/// The database's.
pub async fn has_pending_older_than(db: &DatabaseConnection, age: Duration) -> Result<bool, DbErr> {
    let tx = database::session::begin_on_pool(db).await?;
    tx.execute_unprepared(include_str!("../sql/plan_settings.sql")).await?;
    let sql = include_str!("../sql/pending_older_than.sql");
    let found = tx
        .query_one_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, [age.as_secs_f64().into()]))
        .await?;
    tx.commit().await?;
    Ok(found.is_some())
}

/// The topics whose rows are being retried because the broker's ACLs refuse them.
///
/// # Errors
/// The database's.
pub async fn denied_topics(client: &tokio_postgres::Client) -> Result<Vec<String>, Error> {
    let sql = "
        select array(select distinct topic from outbox_blocked
                      where retry_at is not null and reason like '%not authorized%' order by topic limit 20)";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}
