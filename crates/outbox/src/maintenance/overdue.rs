//! Checks the result of partition maintenance, whether or not it runs. Work is **overdue** if tomorrow's partition is
//! missing, or if a partition expired over a day ago and still exists.

use std::time::Duration;

use serde_json::Value;
use time::OffsetDateTime;
use tokio_postgres::{Client, types::Type};

use super::{
    days::{DEFAULT_PARTITION, clock, cutoff, daily_partitions, partition_name},
    history::{Cause, History, Obstacle},
};
use crate::{
    Error,
    admin::finding::{Finding, Level},
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A partition that maintenance has failed to create or to drop in time.
pub struct Overdue {
    partition: String,
    is_missing: bool,
    obstacle: Obstacle,
}

impl Overdue {
    /// The metric's label `work`.
    #[must_use]
    pub fn work(&self) -> &'static str {
        if self.is_missing { "create" } else { "drop" }
    }

    /// The metric's label `cause`.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self.obstacle.cause {
            Cause::ShortLockWait | Cause::LongTransaction => "lock",
            Cause::UnpublishedRows => "unpublished_rows",
            Cause::Error => "error",
            Cause::NotRun => "not_run",
        }
    }

    /// The finding is only a warning if one of the next runs may succeed, unless the delay `has_lasted` too long.
    #[must_use]
    pub fn finding(&self, has_lasted: bool) -> Finding {
        let Self { partition, is_missing, obstacle: Obstacle { cause, reason } } = self;
        let may_heal = matches!(cause, Cause::ShortLockWait | Cause::NotRun) && !has_lasted;
        let found = match is_missing {
            true => format!("tomorrow's partition {partition} is missing: {reason}"),
            false => format!("the partition {partition} should have been dropped over a day ago: {reason}"),
        };
        let fix = match cause {
            Cause::ShortLockWait => "wait for the next runs, which wait longer for the lock",
            Cause::LongTransaction => {
                "shorten the transactions that use the outbox, or raise upkeep.max_lock_timeout_ms above their \
                 duration; an append can then wait that long, so stay below the writers' timeouts"
            }
            Cause::UnpublishedRows => {
                "let the rows be published, and resolve those of `brewctl outbox parked`"
            }
            Cause::Error => "remove the cause; maintenance tries again by itself",
            Cause::NotRun => {
                "keep outbox-publisher running; if it runs, read its log, and look for an index build that waits \
                 for an old transaction"
            }
        };

        Finding {
            level: if may_heal { Level::Warning } else { Level::Problem },
            subject: String::new(),
            found,
            fix: Some(fix.into()),
        }
    }
}

/// Reads only the catalogs and the history.
pub async fn overdue_partitions(client: &Client, retention: Option<Duration>) -> Result<Vec<Overdue>, Error> {
    let history = History::load(client).await?;
    Ok(find(&history, &daily_partitions(client).await?, retention, clock(client).await?))
}

pub(super) fn find(
    history: &History,
    attached: &[String],
    retention: Option<Duration>,
    now: OffsetDateTime,
) -> Vec<Overdue> {
    let overdue = |partition: &String, is_missing| {
        let known = history.obstacles.get(partition).or(history.obstacles.get(DEFAULT_PARTITION));
        let not_run = || Obstacle { cause: Cause::NotRun, reason: "maintenance has not tried it".to_owned() };
        Overdue { partition: partition.clone(), is_missing, obstacle: known.cloned().unwrap_or_else(not_run) }
    };
    let mut found = Vec::new();

    let tomorrow = partition_name((now + DAY).date());
    if !attached.contains(&tomorrow) {
        found.push(overdue(&tomorrow, true));
    }

    if let Some(retention) = retention {
        let limit = cutoff(now, retention.saturating_add(DAY));
        let is_retained = |table: &str| {
            history.retained_since.get(table).is_some_and(|since| *since > limit.unix_timestamp())
        };
        let old = attached.iter().filter(|table| **table < partition_name(limit.date()));
        found.extend(old.filter(|table| !is_retained(table)).map(|table| overdue(table, false)));
    }
    found
}

/// Stores `findings` for `doctor` and the console, which may not know the publisher's settings.
pub async fn store_overdue(client: &Client, findings: &[Finding]) -> Result<(), Error> {
    if findings.is_empty() && recent_overdue(client).await?.is_empty() {
        return Ok(());
    }

    let sql = "update outbox_control set overdue = $1, overdue_at = now()
                where only_row in (select only_row from outbox_control for update skip locked)";
    client.query_typed(sql, &[(&serde_json::to_value(findings)?, Type::JSONB)]).await?;
    Ok(())
}

/// Returns the findings that a publisher has stored within the last 15 minutes.
pub async fn recent_overdue(client: &Client) -> Result<Vec<Finding>, Error> {
    let sql = "select overdue from outbox_control where overdue_at > now() - interval '15 minutes'";
    let Some(row) = client.query_typed_opt(sql, &[]).await? else { return Ok(Vec::new()) };
    Ok(serde_json::from_value(row.try_get::<_, Value>(0)?)?)
}
