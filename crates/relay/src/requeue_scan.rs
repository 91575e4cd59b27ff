//! Searches for pending rows that the workers have missed. Workers start to fetch at an id called the watermark, so
//! they never find a pending row with a lower id. This module requeues such rows, so that they are published.

use std::{convert::Infallible, time::Duration};

use outbox::requeue_late_rows;

use crate::Setup;

/// The interval between searches for pending rows below the watermark. Postgres stores the time of the last search, so
/// only one replica searches per interval.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Periodically requeues the pending rows below the watermark.
pub(crate) async fn run(setup: &Setup) -> Infallible {
    let source = &setup.source.name;
    tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;
    loop {
        let found =
            setup.with_maintenance_client(async |client| requeue_late_rows(client, SCAN_INTERVAL).await);
        match found.await {
            Ok(0) => {}
            Ok(late) => {
                tracing::warn!(
                    source,
                    late,
                    "requeued pending rows found below the watermark: see docs/outbox/writers.md#what-to-avoid"
                );
            }
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::warn!(source, error, "failed to search for pending rows below the watermark");
            }
        }
        tokio::time::sleep(setup.round_wait(SCAN_INTERVAL / 4)).await;
    }
}
