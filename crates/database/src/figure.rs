//! Figures that are asked of the database now and then, for whoever watches.

use std::{convert::Infallible, time::Duration};

use sea_orm::{DatabaseConnection, DbErr};
use telemetry::{catalogue::Metric, metrics};
use tokio_util::sync::CancellationToken;

const EVERY: Duration = Duration::from_secs(5);

/// Tells what `ask` finds in `db` as `metric`, a gauge without labels, until `shutdown`. A database that is away leaves
/// the last figure as it is.
///
/// # Errors
/// None.
pub async fn keep_told<F>(
    metric: &'static Metric,
    db: DatabaseConnection,
    ask: impl Fn(DatabaseConnection) -> F,
    shutdown: CancellationToken,
) -> Result<(), Infallible>
where
    F: Future<Output = Result<f64, DbErr>>,
{
    let gauge = metrics::gauge(metric);
    loop {
        match crate::answered(ask(db.clone())).await {
            Ok(figure) => gauge.record(figure, &[]),
            Err(error) => tracing::debug!(%error, metric = metric.name, "failed to query the metric's value"),
        }
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
}
