//! A connection to the application's database that notices lost commits.
//!
//! Checks and transactions also read the database's **incarnation**. If that changes, applied events may be gone. The
//! receiver then starts again from the stored offsets, so that no later event of their keys is delivered before them.

use std::time::{Duration, Instant};

use inbox::{INCARNATION, Session, Statements, waiting::IS_HELD};
use secrecy::ExposeSecret;
use tokio_postgres::{Client, Row};

use crate::settings::Settings;

/// Without these, Postgres plans a statement with arrays on every call, or keeps scanning a table that was small.
const DIRECT_SETTINGS: &str = "
    set plan_cache_mode = force_generic_plan; set enable_seqscan = off; set enable_bitmapscan = off;
    set lock_timeout = '5s'; set statement_timeout = '50s'";
/// A plan for an empty table can use the wrong index, and `inbox_waiting` can grow much faster than it is analyzed.
const PLAN_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Connect(#[from] outbox::Error),
    #[error(transparent)]
    Query(#[from] tokio_postgres::Error),
    #[error("the database did not answer in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the database was restarted or restored")]
    NewIncarnation,
    #[error("the database has lost applied events or offsets")]
    Behind,
    /// The job has stored nothing.
    #[error("a replay or a rename has stopped the consumer")]
    Stopped,
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
}

/// Replaces the placeholders in one of the files in `sql/`.
pub(crate) fn expand(sql: &str) -> String {
    sql.replace(":incarnation", &INCARNATION)
        .replace(":is_applied", include_str!("../../sql/is_applied.sql"))
        .replace(":is_held", IS_HELD)
}

/// After an error, the connection must be dropped, which rolls its transaction back.
pub(super) struct Connection {
    client: Client,
    consumer: &'static str,
    /// `None` behind a pooler.
    statements: Option<Statements>,
    planned_at: Instant,
    incarnation: String,
}

impl Connection {
    pub(super) async fn open(settings: &'static Settings) -> Result<Self, Error> {
        let client = outbox::connection::connect_for_command(settings.database.url.expose_secret()).await?;
        let is_direct = outbox::connection::is_direct(&client).await?;
        if is_direct {
            client.batch_execute(DIRECT_SETTINGS).await?;
        }

        Ok(Self {
            incarnation: client.query_typed_one(&INCARNATION, &[]).await?.try_get(0)?,
            client,
            consumer: &settings.consumer,
            statements: is_direct.then(Statements::default),
            planned_at: Instant::now(),
        })
    }

    pub(super) fn session(&self) -> Session<'_> {
        Session { client: &self.client, consumer: self.consumer, statements: self.statements.as_ref() }
    }

    pub(super) fn refresh_plans(&mut self, has_grown: bool) {
        if self.statements.is_some() && (has_grown || self.planned_at.elapsed() > PLAN_LIFETIME) {
            self.statements = Some(Statements::default());
            self.planned_at = Instant::now();
        }
    }

    pub(super) async fn begin(&self) -> Result<(), Error> {
        let begin = format!("begin; {} set local lock_timeout = '5s'", database::session::transaction_sql());
        Ok(self.client.batch_execute(&begin).await?)
    }

    pub(super) async fn commit(&self) -> Result<(), Error> {
        Ok(self.client.batch_execute("commit").await?)
    }

    pub(super) fn check_incarnation(&self, row: &Row) -> Result<(), Error> {
        let is_same = row.try_get::<_, &str>("incarnation")? == self.incarnation;
        if is_same { Ok(()) } else { Err(Error::NewIncarnation) }
    }
}

/// Collects one array parameter of a query.
pub(super) fn column<'a, T, C>(items: &'a [T], cell: impl Fn(&'a T) -> C) -> Vec<C> {
    items.iter().map(cell).collect()
}
