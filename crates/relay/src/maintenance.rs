//! Runs partition maintenance periodically. The public API and the settings call it "upkeep".
//!
//! Any number of processes may run it, because a lock lets only one of them maintain partitions at a time. Failures are
//! logged and retried. Publishing does not depend on maintenance.

use std::{convert::Infallible, time::Duration};

use outbox::{
    connection::{allow_silence, limit_silence},
    maintenance::{MaintenanceReport, maintain_partitions},
};
use tokio::sync::Notify;
use tokio_postgres::Client;

use crate::{Setup, overdue};

/// Maintains one outbox's partitions. The first run is delayed, so that the outboxes of a database do not all start at
/// the same time (see the slow round in `shared/mod.rs`).
pub(crate) async fn run(setup: &Setup) -> Infallible {
    tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;

    let has_run = Notify::new();
    tokio::select! {
        never = run_periodically(setup, &has_run) => never,
        // The result is checked on another connection, because a run can be stuck.
        never = overdue::watch(setup, &has_run) => never,
    }
}

async fn run_periodically(setup: &Setup, has_run: &Notify) -> Infallible {
    let source = &setup.source.name;
    let every_ms = setup.upkeep.every_ms;
    loop {
        let run = setup.with_maintenance_client(async |client| run_once(setup, client).await);
        let wait = match Box::pin(run).await {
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

async fn run_once(setup: &Setup, client: &mut Client) -> Result<MaintenanceReport, outbox::Error> {
    limit_silence(client, Duration::from_millis(setup.options.idle_in_transaction_timeout_ms)).await?;
    let report = maintain_partitions(client, setup.upkeep.for_outbox()).await?;
    allow_silence(client).await?;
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
