//! Runs partition maintenance periodically. The public API and the settings call it "upkeep".

use std::{convert::Infallible, time::Duration};

use outbox::{
    MaintenanceReport, SessionOptions,
    internal::{LockPolicy, allow_silence, limit_silence, maintain},
};
use tokio::sync::Notify;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use crate::{Config, Options, Source, UpkeepOptions, overdue::Monitor, shared::Pool};

/// Maintains the partitions of the outbox `source` until `shutdown`. Returns at once if maintenance is disabled.
///
/// Any number of processes may run this, because a lock lets only one of them maintain partitions at a time. Failures
/// are logged and retried. Publishing does not depend on maintenance.
///
/// # Errors
/// Never fails. It returns a `Result` only because `runtime::Supervisor` requires one from its tasks.
pub async fn upkeep(
    source: Source,
    relay: Options,
    options: UpkeepOptions,
    shutdown: CancellationToken,
) -> Result<(), Infallible> {
    if options.enabled {
        let maintenance = Maintenance {
            source: &source.name,
            session: relay.direct_session(&source),
            runs: &Pool::without_reuse(),
            checks: &Pool::without_reuse(),
            options: &options,
            policy: LockPolicy::default(),
        };
        shutdown.run_until_cancelled(maintenance.run_and_watch()).await;
    }
    Ok(())
}

/// Maintains one outbox's partitions. The first run is delayed, so that the outboxes of a database do not all start at
/// the same time (see the slow round in `shared/mod.rs`).
pub(crate) async fn in_slow_round(setup: &Config) -> Infallible {
    tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;

    let maintenance = Maintenance {
        source: &setup.source.name,
        session: setup.options.direct_session(&setup.source),
        runs: &setup.database.maintenance,
        checks: &setup.database.checks,
        options: &setup.shared.upkeep,
        policy: setup.shared.lock_policy,
    };
    maintenance.run_and_watch().await
}

struct Maintenance<'a> {
    source: &'a str,
    session: SessionOptions,
    runs: &'a Pool<Client>,
    /// The result is checked on another connection, because a run can be stuck.
    checks: &'a Pool<Client>,
    options: &'a UpkeepOptions,
    policy: LockPolicy,
}

impl Maintenance<'_> {
    async fn run_and_watch(&self) -> Infallible {
        let has_run = Notify::new();
        let monitor = Monitor::new(self.source, self.options.for_outbox().retention);
        tokio::select! {
            never = self.run_periodically(&has_run) => never,
            never = monitor.watch(self.checks, &self.session, &has_run) => never,
        }
    }

    async fn run_periodically(&self, has_run: &Notify) -> Infallible {
        let every_ms = self.options.every_ms;
        loop {
            let wait = match Box::pin(self.run_once()).await {
                Ok(report) => {
                    log_report(self.source, &report);
                    if report.left.is_empty() { every_ms } else { every_ms.min(30_000) }
                }
                Err(error) => {
                    let error = telemetry::chain(&error);
                    tracing::warn!(source = self.source, error, "outbox partition maintenance failed");
                    every_ms
                }
            };
            has_run.notify_one();

            // Add jitter, because outboxes in one database share the maintenance lock. With equal intervals, the same
            // outbox could find the lock taken every time.
            tokio::time::sleep(Duration::from_millis(wait - fastrand::u64(..=wait / 10))).await;
        }
    }

    async fn run_once(&self) -> Result<MaintenanceReport, outbox::Error> {
        let mut borrowed = self.runs.client(&self.session).await?;
        limit_silence(&borrowed.client, self.session.idle_in_transaction_timeout).await?;
        let report = maintain(&mut borrowed.client, self.options.for_outbox(), self.policy).await?;

        allow_silence(&borrowed.client).await?;
        borrowed.give_back();
        Ok(report)
    }
}

fn log_report(source: &str, report: &MaintenanceReport) {
    let MaintenanceReport { made, moved, pruned, left } = report;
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
