//! What one run of partition maintenance leaves for the next. It is stored in `outbox_control.maintenance`, so that all
//! replicas together follow one schedule of lock waits.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use time::OffsetDateTime;
use tokio_postgres::{Client, types::Type};

use crate::Error;

/// How long to wait before repeating an attempt that was costly for other sessions.
const COSTLY_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// The longest wait that has timed out since maintenance last succeeded.
    pub(super) timeout: Option<LockTimeout>,
    /// Rows were moved out of a large default partition, and had to be moved back.
    pub(super) failed_move: Option<CostlyFailure>,
    /// The steps that got their lock with a long wait and then failed, by table.
    pub(super) failed_steps: BTreeMap<String, CostlyFailure>,
    /// Why the last run left a table's work undone.
    pub(super) obstacles: BTreeMap<String, Obstacle>,
    /// The Unix time from which the retention counts, for the old partitions that have not expired yet.
    pub(super) retained_since: BTreeMap<String, i64>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct LockTimeout {
    wait: Duration,
    #[serde(with = "time::serde::rfc3339")]
    at: OffsetDateTime,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CostlyFailure {
    pub(super) reason: String,
    #[serde(with = "time::serde::rfc3339")]
    pub(super) at: OffsetDateTime,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Obstacle {
    pub(super) cause: Cause,
    pub(super) reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    /// The lock wait timed out, and the next one for overdue work will be longer.
    ShortLockWait,
    /// The longest wait is too short.
    LongTransaction,
    UnpublishedRows,
    Error,
    /// No run has tried the work.
    NotRun,
}

/// The range of lock waits.
#[derive(Clone, Copy)]
pub(super) struct Waits {
    pub(super) usual: Duration,
    pub(super) longest: Duration,
}

impl History {
    pub(super) async fn load(client: &Client) -> Result<Self, Error> {
        let sql = "select maintenance from outbox_control where maintenance is not null";
        let Some(row) = client.query_typed_opt(sql, &[]).await? else { return Ok(Self::default()) };
        // Another version's history may be unreadable. Starting again costs only a few short lock waits.
        Ok(serde_json::from_value(row.try_get::<_, Value>(0)?).unwrap_or_default())
    }

    pub(super) async fn store(&self, client: &Client) -> Result<(), Error> {
        let sql = "update outbox_control set maintenance = $1
                    where only_row in (select only_row from outbox_control for update skip locked)";
        client.query_typed(sql, &[(&serde_json::to_value(self)?, Type::JSONB)]).await?;
        Ok(())
    }

    /// The lock wait for overdue work.
    pub(super) fn next_wait(&self, waits: Waits, now: OffsetDateTime) -> Duration {
        match self.timeout {
            None => waits.usual,
            Some(last) if last.wait >= waits.longest && now - last.at < COSTLY_RETRY_INTERVAL => waits.usual,
            Some(last) => last.wait.saturating_mul(2).clamp(waits.usual, waits.longest),
        }
    }

    pub(super) fn record_timeout(&mut self, wait: Duration, waits: Waits, now: OffsetDateTime) -> Cause {
        if self.timeout.is_none_or(|last| wait >= last.wait.min(waits.longest)) {
            self.timeout = Some(LockTimeout { wait, at: now });
        }
        if self.next_wait(waits, now) > wait { Cause::ShortLockWait } else { Cause::LongTransaction }
    }

    pub(super) fn recent_failed_move(&self, now: OffsetDateTime) -> Option<&CostlyFailure> {
        self.failed_move.as_ref().filter(|failed| failed.is_recent(now))
    }
}

impl CostlyFailure {
    pub(super) fn is_recent(&self, now: OffsetDateTime) -> bool {
        now - self.at < COSTLY_RETRY_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: Waits = Waits { usual: Duration::from_millis(200), longest: Duration::from_secs(3) };

    /// Returns the waits of runs that are 30 seconds apart, and that all time out.
    fn waits_ms(history: &mut History, runs: u32) -> Vec<u128> {
        let time_out = |run| {
            let now = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(30) * run;
            let wait = history.next_wait(WAITS, now);
            history.record_timeout(wait, WAITS, now);
            wait.as_millis()
        };
        (0..runs).map(time_out).collect()
    }

    #[test]
    fn lock_wait_doubles_and_the_longest_is_repeated_hourly() {
        let waits = waits_ms(&mut History::default(), 126);

        assert_eq!(waits[..5], [200, 400, 800, 1600, 3000]);
        assert_eq!(waits[5..124], [200; 119]);
        assert_eq!(waits[124..], [3000, 200]);
    }

    #[test]
    fn raised_limit_applies_at_once() {
        let mut history = History::default();
        waits_ms(&mut history, 6);

        let raised = Waits { longest: Duration::from_secs(10), ..WAITS };
        let now = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(200);
        assert_eq!(history.next_wait(raised, now), Duration::from_secs(6));
    }
}
