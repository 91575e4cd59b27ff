//! Looks for overdue orders, again and again.

use std::{convert::Infallible, time::Duration};

use outbox::Wake;
use sea_orm::DatabaseConnection;
use tokio_util::sync::CancellationToken;

use crate::app::expire_orders;

/// Cancels overdue orders every `interval` until `shutdown`, each time until there is none. What goes wrong is told,
/// and tried again in the next turn.
pub(crate) async fn sweep(
    db: DatabaseConnection,
    topic: String,
    interval: Duration,
    wake: Wake,
    shutdown: CancellationToken,
) -> Result<(), Infallible> {
    let mut wait = interval;
    loop {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
        wait = interval;
        match database::answered(expire_orders(&db, &topic)).await {
            Ok(0) => {}
            Ok(count) => {
                wake.wake();
                tracing::info!(count, "cancelled orders that timed out waiting for stock or payment");
                // There may be more than one turn takes.
                wait = Duration::ZERO;
            }
            Err(error) => {
                tracing::warn!(error = telemetry::chain(&error), "failed to cancel overdue orders");
            }
        }
    }
}
