//! Searches for pending rows that the workers have missed. Workers start to fetch at an id called the watermark, so
//! they never find a pending row with a lower id. This module requeues such rows, so that they are published.

use std::{convert::Infallible, time::Duration};

use crate::Setup;

/// The interval between searches for pending rows below the watermark. Postgres stores the time of the last search, so
/// only one replica searches per interval.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Periodically requeues the pending rows below the watermark.
pub(crate) async fn run(setup: &Setup) -> Infallible {
    let (source, session) = (&setup.source.name, setup.direct_session());
    tokio::time::sleep(setup.round_wait(Duration::ZERO)).await;
    loop {
        let found = async {
            let mut borrowed = setup.database.maintenance.client(&session).await?;
            let late = outbox::requeue_late_rows(&mut borrowed.client, SCAN_INTERVAL).await?;
            borrowed.give_back();
            Ok::<_, outbox::Error>(late)
        };
        match found.await {
            Ok(0) => {}
            Ok(late) => {
                tracing::warn!(
                    source,
                    late,
                    "requeued pending rows found below the watermark: see docs/outbox/writers.md"
                );
            }
            Err(error) => {
                tracing::warn!(
                    source,
                    error = telemetry::chain(&error),
                    "failed to search for pending rows below the watermark"
                );
            }
        }
        tokio::time::sleep(setup.round_wait(SCAN_INTERVAL / 4)).await;
    }
}
