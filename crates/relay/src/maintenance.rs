//! Runs partition maintenance periodically. The public API and the settings call it "upkeep".
//!
//! Any number of processes may run it, because a lock lets only one of them maintain partitions at a time. Failures are
//! logged and retried. Publishing does not depend on maintenance.

use std::{convert::Infallible, time::Duration};

use outbox::{
    SessionOptions,
    connection::{allow_silence, limit_silence},
    maintenance::{MaintenanceReport, maintain_partitions},
};
use tokio::sync::Notify;

use crate::{Setup, overdue::Monitor};

/// Maintains one outbox's partitions. The first run is delayed, so that the outboxes of a database do not all start at
/// the same time (see the slow round in `shared/mod.rs`).
pub(crate) async fn run(setup: &Setup) -> Infallible {
    tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;

    let session = setup.direct_session();
    let has_run = Notify::new();
    let monitor = Monitor::new(&setup.source.name, setup.upkeep.for_outbox().retention);
    tokio::select! {
        never = run_periodically(setup, &session, &has_run) => never,
        // The result is checked on another connection, because a run can be stuck.
        never = monitor.watch(&setup.database.checks, &session, &has_run) => never,
    }
}

async fn run_periodically(setup: &Setup, session: &SessionOptions, has_run: &Notify) -> Infallible {
    let source = &setup.source.name;
    let every_ms = setup.upkeep.every_ms;
    loop {
        let wait = match Box::pin(run_once(setup, session)).await {
            Ok(report) => {
                log_report(source, &report);
                if report.left.is_empty() { every_ms } else { every_ms.min(30_000) }
            }
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::warn!(source, error, "outbox partition maintenance failed");
                every_ms
            }
        };
        has_run.notify_one();

        // Add jitter, because outboxes in one database share the maintenance lock. With equal intervals, the same
        // outbox could find the lock taken every time.
        tokio::time::sleep(Duration::from_millis(wait - fastrand::u64(..=wait / 10))).await;
    }
}

async fn run_once(setup: &Setup, session: &SessionOptions) -> Result<MaintenanceReport, outbox::Error> {
    let mut borrowed = setup.database.maintenance.client(session).await?;
    limit_silence(&borrowed.client, session.idle_in_transaction_timeout).await?;
    let report = maintain_partitions(&mut borrowed.client, setup.upkeep.for_outbox()).await?;

    allow_silence(&borrowed.client).await?;
    borrowed.give_back();
    Ok(report)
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
