//! Deletes old inbox rows.
//!
//! A row must outlive every copy of its event, or a late duplicate would be applied again. The **retention check**
//! therefore requires the inbox's retention to exceed each topic's retention plus `longest_replay_ms`.

use std::{collections::BTreeMap, num::NonZeroU64, time::Duration};

use sea_orm::{DatabaseConnection, DbErr, RuntimeErr, sqlx};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    pruning_problem::{self, Cause, Problem},
};

/// The wait before the first pruning run. The pruner also waits this long after it has failed to read the topics'
/// retention. The wait never exceeds `prune_every_ms`.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A Rust consumer has no waiting events, so its role needs no grant on their table.
const CAN_READ_WAITING: &str = "select has_column_privilege('inbox_waiting', 'event_id', 'select')";
const IS_NOT_WAITING: &str =
    "not exists (select from inbox_waiting w where w.event_id = o.event_id and (w.consumer = $1) is true)";

/// The inbox's retention and pruning settings.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// How long the inbox retains the row of an applied event. 0 disables pruning.
    pub retention_ms: u64,
    /// How long an event can still be redelivered after Kafka has deleted its record. For example, an operator may
    /// redrive the event from a dead-letter topic.
    pub longest_replay_ms: u64,
    /// The interval between pruning runs.
    pub prune_every_ms: NonZeroU64,
    /// The maximum number of rows to delete in one transaction.
    pub prune_chunk_rows: u32,
}

impl Options {
    /// Checks that the inbox's retention exceeds each topic's retention plus `longest_replay_ms`. Otherwise, a late
    /// duplicate would be applied again. `topics` has each topic's retention in milliseconds, or `None` if the
    /// retention is unlimited.
    pub fn check(&self, topics: &BTreeMap<String, Option<u64>>) -> Result<(), Error> {
        let outlives = |topic_ms: Option<u64>| {
            let needed_ms = topic_ms.map(|ms| ms.saturating_add(self.longest_replay_ms));
            self.retention_ms == 0 || needed_ms.is_some_and(|ms| self.retention_ms > ms)
        };
        match topics.iter().find(|(_, topic_ms)| !outlives(**topic_ms)) {
            None => Ok(()),
            Some((topic, topic_ms)) => Err(Error::Forgets {
                retention_ms: self.retention_ms,
                topic: topic.clone(),
                kept: topic_ms.map_or("-1 (unlimited)".to_owned(), |ms| ms.to_string()),
                longest_replay_ms: self.longest_replay_ms,
            }),
        }
    }
}

/// Checks that the inbox retains its rows for longer than their events can be redelivered. Reads the topics' retention
/// with `topic_retention` and passes it to [`Options::check`].
///
/// Returns true if the check passed. Logs a warning and returns false if the retention could not be read.
///
/// # Errors
/// Returns [`Error::Forgets`] if the check fails. The service must not start in that case.
pub async fn check_retention<F, E>(options: &Options, topic_retention: impl Fn() -> F) -> Result<bool, Error>
where
    F: Future<Output = Result<BTreeMap<String, Option<u64>>, E>>,
    E: std::error::Error,
{
    match topic_retention().await {
        Ok(topics) => options.check(&topics).map(|()| true),
        Err(error) => {
            tracing::warn!(%error, "topic retention is not known yet; inbox pruning is postponed");
            Ok(false)
        }
    }
}

/// Prunes the inbox rows of `consumer` periodically until `shutdown`. Each run starts with the retention check.
///
/// Pass true for `checked` if the retention check has already passed. If the check has ever passed, a later failure is
/// not fatal: the pruner only skips that run. A change to a topic's retention therefore does not stop the service.
/// The metric `brew_consumer_pruning_failing` and `brewctl inbox status` report a run that could not prune.
///
/// # Errors
/// Returns [`Error::Forgets`] if the retention check fails and has never passed.
pub async fn run_pruner<F, E>(
    db: DatabaseConnection,
    consumer: &'static str,
    options: Options,
    topic_retention: impl Fn() -> F,
    mut checked: bool,
    shutdown: CancellationToken,
) -> Result<(), Error>
where
    F: Future<Output = Result<BTreeMap<String, Option<u64>>, E>>,
    E: std::error::Error + 'static,
{
    let interval = Duration::from_millis(options.prune_every_ms.get());
    let mut pause = interval.min(RETRY_INTERVAL);
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = shutdown.cancelled() => return Ok(()),
        }

        let run = async {
            let topics =
                topic_retention().await.map_err(|error| Problem::new(Cause::UnknownRetention, &error));
            pause = if topics.is_ok() { interval } else { interval.min(RETRY_INTERVAL) };

            let pruned = match topics.map(|topics| options.check(&topics)) {
                Err(problem) => Err(problem),
                Ok(Err(error)) if checked => Err(Problem::new(Cause::TopicRetention, &error)),
                Ok(Err(error)) => return Err(error),
                Ok(Ok(())) => {
                    checked = true;
                    prune_expired(&db, consumer, &options).await
                }
            };
            // With a retention of 0, the ids are kept on purpose.
            pruning_problem::report(&db, consumer, pruned.err().filter(|_| options.retention_ms > 0)).await;
            Ok(())
        };
        tokio::select! {
            result = run => result?,
            () = shutdown.cancelled() => return Ok(()),
        }
    }
}

async fn prune_expired(db: &DatabaseConnection, consumer: &str, options: &Options) -> Result<(), Problem> {
    if options.retention_ms == 0 {
        return Ok(());
    }

    let older_than = Duration::from_millis(options.retention_ms);
    let pruned = prune(db, consumer, older_than, options.prune_chunk_rows).await;
    let count = pruned.map_err(|error| Problem::new(Cause::Delete, &error))?;
    if count > 0 {
        tracing::info!(count, "pruned old inbox rows");
    }
    Ok(())
}

/// Deletes the inbox rows of `consumer` that are older than `older_than`, and returns their number. Age is measured by
/// the database's clock. It deletes nothing while the consumer has a [`StopReason`](crate::changes::StopReason).
///
/// Each transaction deletes at most `chunk_rows` rows. Several replicas can prune at once, because each skips the rows
/// that another has locked. The call is cancellation safe: committed chunks stay deleted.
pub async fn prune(
    db: &DatabaseConnection,
    consumer: &str,
    older_than: Duration,
    chunk_rows: u32,
) -> Result<u64, Error> {
    let age_ms = i64::try_from(older_than.as_millis()).unwrap_or(i64::MAX);
    let chunk_rows = chunk_rows.max(1);
    let mut pruned = 0;
    loop {
        let delete = async {
            let deleted = delete_chunk(db.get_postgres_connection_pool(), consumer, age_ms, chunk_rows).await;
            deleted.map_err(|error| DbErr::Exec(RuntimeErr::SqlxError(error.into())))
        };
        let deleted = database::with_timeout(delete).await.map_err(Error::Prune)?;
        pruned += deleted;
        if deleted < u64::from(chunk_rows) {
            return Ok(pruned);
        }
    }
}

/// Uses no named statement, so that it works behind any pooler.
async fn delete_chunk(pool: &sqlx::PgPool, consumer: &str, age_ms: i64, rows: u32) -> sqlx::Result<u64> {
    let mut tx = pool.begin_with("begin isolation level read committed").await?;
    let can_read_waiting: bool =
        sqlx::query_scalar(CAN_READ_WAITING).persistent(false).fetch_one(&mut *tx).await?;

    let condition = if can_read_waiting { IS_NOT_WAITING } else { "true" };
    let sql = sqlx::AssertSqlSafe(include_str!("../sql/prune.sql").replace(":is_not_waiting", condition));
    let delete = sqlx::query_scalar(sql).bind(consumer).bind(age_ms as f64).bind(i64::from(rows));
    let deleted: i64 = delete.persistent(false).fetch_one(&mut *tx).await?;

    tx.commit().await?;
    Ok(deleted.unsigned_abs())
}
