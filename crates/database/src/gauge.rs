//! Gauges whose value comes from a periodic database query.

use std::{convert::Infallible, time::Duration};

use sea_orm::{DatabaseConnection, DbErr};
use telemetry::{catalogue::Metric, metrics};
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs `query` every 5 seconds until `shutdown`, and records the result in `metric`, a gauge without labels. If the
/// query fails, the gauge keeps its last value.
///
/// # Errors
/// Never fails. It returns a `Result` so that a task supervisor can spawn it without a wrapper.
pub async fn poll_gauge<F>(
    metric: &'static Metric,
    db: DatabaseConnection,
    query: impl Fn(DatabaseConnection) -> F,
    shutdown: CancellationToken,
) -> Result<(), Infallible>
where
    F: Future<Output = Result<f64, DbErr>>,
{
    let gauge = metrics::gauge(metric);
    loop {
        match crate::with_timeout(query(db.clone())).await {
            Ok(value) => gauge.record(value, &[]),
            Err(error) => tracing::debug!(%error, metric = metric.name, "failed to query the metric's value"),
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
}
