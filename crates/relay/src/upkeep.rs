//! Keeps an outbox's table in shape, now and then.

use std::{convert::Infallible, time::Duration};

use outbox::{Kept, SessionOptions, Upkeep};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::{Error, Options, Source, options::all_hold};

/// Whether and how the outbox's table is kept: partitions by day, and how long published rows stay.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpkeepOptions {
    /// Off where the publisher's role may not change tables.
    pub enabled: bool,
    /// How often. After a run that left something, no longer than 30 s.
    pub every_ms: u64,
    /// For so many days after today there are partitions.
    pub days_ahead: u16,
    /// A day's rows are dropped when all were published or discarded longer ago than this; 0: never.
    pub retention_hours: u64,
    /// How long a lock on the table is waited for; everybody else waits behind it.
    pub lock_timeout_ms: u64,
    /// How long a statement under that lock may take.
    pub statement_timeout_ms: u64,
}

impl Default for UpkeepOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            every_ms: 600_000,
            days_ahead: 2,
            retention_hours: 168,
            lock_timeout_ms: 200,
            statement_timeout_ms: 2000,
        }
    }
}

impl UpkeepOptions {
    /// Checks the values.
    ///
    /// # Errors
    /// Everything that makes no sense, by key.
    pub fn validate(&self) -> Result<(), Error> {
        let rules = [
            (self.every_ms >= 1000, "upkeep.every_ms must be at least 1000"),
            (self.days_ahead >= 1 && self.days_ahead <= 30, "upkeep.days_ahead must be 1 to 30"),
            (self.lock_timeout_ms >= 1, "upkeep.lock_timeout_ms must be at least 1"),
            (self.statement_timeout_ms >= 1, "upkeep.statement_timeout_ms must be at least 1"),
        ];
        all_hold(&rules)
    }

    fn upkeep(&self) -> Upkeep {
        let hours = self.retention_hours;
        Upkeep {
            days_ahead: self.days_ahead,
            retention: (hours > 0).then(|| Duration::from_secs(hours.saturating_mul(3600))),
            lock_timeout: Duration::from_millis(self.lock_timeout_ms),
            statement_timeout: Duration::from_millis(self.statement_timeout_ms),
        }
    }
}

/// Keeps the outbox of `source` until `shutdown`; any number of processes may do so, one works at a time. What fails is
/// logged and tried again: publishing does not depend on it. Nothing to do when it is not enabled.
///
/// # Errors
/// Never; so that it can be spawned under a supervisor as it is.
pub async fn upkeep(
    source: Source,
    relay: Options,
    options: UpkeepOptions,
    shutdown: CancellationToken,
) -> Result<(), Infallible> {
    if !options.enabled {
        return Ok(());
    }
    let session = relay.direct_session(&source);
    loop {
        let run = tokio::select! {
            run = run(&session, options.upkeep()) => run,
            () = shutdown.cancelled() => return Ok(()),
        };
        let wait = match run {
            Ok(kept) => {
                tell(&source.name, &kept);
                if kept.left.is_empty() { options.every_ms } else { options.every_ms.min(30_000) }
            }
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::warn!(source = source.name, error, "outbox partition maintenance failed");
                options.every_ms
            }
        };
        // Outboxes in one database share the maintenance lock. Without jitter, the same one could always lose it.
        let wait = wait - fastrand::u64(..=wait / 10);
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(wait)) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
}

async fn run(session: &SessionOptions, upkeep: Upkeep) -> Result<Kept, outbox::Error> {
    outbox::keep(&mut outbox::connect(session).await?, upkeep).await
}

fn tell(source: &str, kept: &Kept) {
    let Kept { made, moved, pruned, left } = kept;
    if !made.is_empty() || *moved > 0 {
        tracing::info!(source, ?made, moved, "created outbox partitions");
    }
    for (partition, rows) in pruned {
        tracing::info!(
            source,
            partition,
            rows,
            "dropped an outbox partition whose rows were all past retention"
        );
    }
    for (what, why) in left {
        tracing::warn!(source, what, why, "partition maintenance step postponed to the next run");
    }
}
