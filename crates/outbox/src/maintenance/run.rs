//! The state of one run of partition maintenance, which decides whether and how long each step waits for its locks.

use std::time::Duration;

use database::holders::lasting_holder;
use time::OffsetDateTime;
use tokio_postgres::{
    Client, Error as DbError, Transaction,
    error::{Severity, SqlState},
};

use super::{
    MaintenanceOptions,
    days::{clock, daily_partitions, partition_name},
    history::{Cause, CostlyFailure, History, Obstacle, Waits},
    overdue,
};
use crate::{Error, admin::holders::lock_holders};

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

pub(super) struct Run {
    pub(super) options: MaintenanceOptions,
    pub(super) started_at: OffsetDateTime,
    pub(super) report: MaintenanceReport,
    pub(super) history: History,
    /// Whether this run has moved rows to unattached tables. Their attach then gets the longest wait.
    pub(super) has_hidden_rows: bool,
    /// The history before this run.
    stored: History,
    waits: Waits,
    lock_wait: Duration,
    locking: Locking,
    /// The current step's table, if the step got its lock with a long wait.
    costly_step: Option<String>,
}

enum Locking {
    Allowed,
    OutsideHour,
    /// Each further attempt would block the writers again, and fail for the same reason.
    Failed(Obstacle),
}

impl Run {
    pub(super) async fn start(client: &Client, options: MaintenanceOptions) -> Result<Self, Error> {
        let now = clock(client).await?;
        let attached = daily_partitions(client).await?;
        let stored = History::load(client).await?;
        let mut history = stored.clone();

        // The chosen hour is the day's only chance, so all its work counts as overdue.
        let is_chosen_hour = options.utc_hour == Some(now.hour());
        let is_overdue =
            is_chosen_hour || !overdue::find(&history, &attached, options.retention, now).is_empty();
        let longest = options.max_lock_timeout.max(options.lock_timeout);
        let waits = Waits { usual: options.lock_timeout, longest };
        let lock_wait = if is_overdue { history.next_wait(waits, now) } else { waits.usual };

        let may_lock =
            options.utc_hour.is_none() || is_chosen_hour || !attached.contains(&partition_name(now.date()));
        if may_lock {
            history.obstacles.clear();
        }
        history.retained_since.retain(|table, _| attached.contains(table));
        history.failed_steps.retain(|_, failed| failed.is_recent(now));

        Ok(Self {
            options,
            started_at: now,
            report: MaintenanceReport::default(),
            history,
            has_hidden_rows: false,
            stored,
            waits,
            lock_wait,
            locking: if may_lock { Locking::Allowed } else { Locking::OutsideHour },
            costly_step: None,
        })
    }

    pub(super) async fn finish(mut self, client: &Client) -> Result<MaintenanceReport, Error> {
        let has_succeeded = !self.report.made.is_empty() || !self.report.pruned.is_empty();
        if has_succeeded && self.may_lock() {
            self.history.timeout = None;
        }

        if self.stored != self.history {
            self.history.store(client).await?;
        }
        Ok(self.report)
    }

    pub(super) fn may_lock(&self) -> bool {
        matches!(self.locking, Locking::Allowed)
    }

    /// Whether the work on `table` has to wait for a later run. Records the reason.
    pub(super) fn must_wait(&mut self, table: &str) -> bool {
        match &self.locking {
            Locking::Allowed => {}
            Locking::OutsideHour => return true,
            Locking::Failed(obstacle) => {
                self.history.obstacles.insert(table.to_owned(), obstacle.clone());
                return true;
            }
        }

        // A failure of this run does not count, because a failed attach is repeated for each day.
        if self.lock_wait > self.waits.usual
            && let Some(failed) = self.history.failed_steps.get(table)
            && failed.at != self.started_at
        {
            let reason = format!("{}; beside busy writers, this step is tried once an hour", failed.reason);
            self.postpone(table, Cause::Error, reason);
            return true;
        }
        false
    }

    /// Begins a transaction, and runs the statements `locks` in it. Returns `None` if the work on `table` has to wait
    /// for a later run.
    pub(super) async fn lock<'c>(
        &mut self,
        client: &'c mut Client,
        table: &str,
        locks: &str,
    ) -> Result<Option<Transaction<'c>>, DbError> {
        if self.must_wait(table) {
            return Ok(None);
        }

        // A long wait blocks the writers, so first check without a lock that it could succeed.
        let longest = self.waits.longest;
        let wait = if self.has_hidden_rows { longest } else { self.lock_wait };
        if wait > self.waits.usual
            && let Some(holder) = lasting_holder(|| lock_holders(client, "{outbox}"), longest).await?
        {
            let reason = format!("{holder} has used the outbox for over {} ms", longest.as_millis());
            self.stop_locking(table, Cause::LongTransaction, reason);
            return Ok(None);
        }

        // `lock_timeout` applies to each table. The statement timeout limits the total wait of the writers.
        let statement_timeout = self.options.statement_timeout;
        let tx = begin_with_timeouts(client, wait, wait.max(statement_timeout)).await?;
        match tx.batch_execute(locks).await {
            Err(error)
                if matches!(
                    error.code(),
                    Some(&SqlState::LOCK_NOT_AVAILABLE | &SqlState::QUERY_CANCELED)
                ) =>
            {
                let cause = self.history.record_timeout(wait, self.waits, self.started_at);
                self.stop_locking(table, cause, "lock timeout".to_owned());
                return Ok(None);
            }
            locked => locked?,
        }

        tx.batch_execute(&format!("set local statement_timeout = {}", statement_timeout.as_millis())).await?;
        self.begin_locked_step(table);
        Ok(Some(tx))
    }

    /// If the next step fails after a long wait, it is not tried again soon.
    pub(super) fn begin_locked_step(&mut self, table: &str) {
        self.costly_step = (self.lock_wait > self.waits.usual).then(|| table.to_owned());
    }

    fn stop_locking(&mut self, table: &str, cause: Cause, reason: String) {
        self.postpone(table, cause, reason.clone());
        self.locking = Locking::Failed(Obstacle { cause, reason });
    }

    pub(super) fn postpone(&mut self, table: &str, cause: Cause, reason: String) {
        self.report.left.push((table.to_owned(), reason.clone()));
        self.history.obstacles.insert(table.to_owned(), Obstacle { cause, reason });
    }

    /// Unwraps the `result` of a step on `table`. If Postgres rejected the step's statement, records the step as
    /// postponed and returns `None`, so that the run continues.
    pub(super) fn ok_or_postpone<T>(
        &mut self,
        table: &str,
        result: Result<T, DbError>,
    ) -> Result<Option<T>, DbError> {
        let costly_step = self.costly_step.take();
        let Err(error) = result else { return result.map(Some) };
        let refusal = error.as_db_error().filter(|server| server.parsed_severity() == Some(Severity::Error));
        let reason = contention(&error).or(refusal.map(|server| server.message()));
        let Some(reason) = reason else { return Err(error) };

        if let Some(step) = costly_step {
            let failure = CostlyFailure { reason: reason.to_owned(), at: self.started_at };
            self.history.failed_steps.insert(step, failure);
        }
        self.postpone(table, Cause::Error, reason.to_owned());
        Ok(None)
    }
}

/// Begins a transaction that times out instead of blocking other sessions indefinitely.
pub(super) async fn begin_with_timeouts(
    client: &mut Client,
    lock_timeout: Duration,
    statement_timeout: Duration,
) -> Result<Transaction<'_>, DbError> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute(&format!(
        "set local lock_timeout = {}; set local statement_timeout = {}",
        lock_timeout.as_millis(),
        statement_timeout.as_millis()
    ))
    .await?;
    Ok(tx)
}

/// Returns a short name for `error` if contention with other sessions caused it.
pub(super) fn contention(error: &DbError) -> Option<&'static str> {
    match *error.code()? {
        SqlState::LOCK_NOT_AVAILABLE => Some("lock timeout"),
        SqlState::QUERY_CANCELED => Some("statement timeout"),
        SqlState::T_R_DEADLOCK_DETECTED => Some("deadlock"),
        _ => None,
    }
}
