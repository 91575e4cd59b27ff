//! Partition maintenance. A run has three steps:
//!
//! 1. Create the missing daily partitions, including partitions for the coming days. Move rows from the default
//!    partition into them.
//! 2. Index the unsettled rows of past days. A row is **settled** once it is published or discarded.
//! 3. Drop the partitions whose rows have all been settled for longer than the retention period.
//!
//! A step that locks the table has a lock timeout and a statement timeout. If either timeout expires, the step is
//! postponed to the next run, and the report gives the reason. No row is lost when a step is postponed, because the
//! rows stay where they are until a run succeeds. Once the work is [`Overdue`], each run waits longer for its lock.

mod days;
mod history;
mod options;
mod overdue;
mod partitions;
mod prune;
mod run;

pub use options::MaintenanceOptions;
pub use overdue::{Overdue, overdue_partitions, recent_overdue, store_overdue};
pub(crate) use partitions::COLUMNS;
pub use partitions::require_all_rows;
pub use run::MaintenanceReport;

use tokio_postgres::Client;

use crate::Error;
use days::DEFAULT_PARTITION;
use history::Cause;
use run::Run;

/// Runs partition maintenance once. Does nothing while another session is running it. It is safe to cancel.
///
/// # Errors
/// Returns an error if the connection fails. A step that fails for one partition is listed in
/// [`MaintenanceReport::left`] instead.
pub async fn maintain_partitions(
    client: &mut Client,
    options: MaintenanceOptions,
) -> Result<MaintenanceReport, Error> {
    let lock = "select pg_try_advisory_lock(hashtextextended('outbox upkeep', 0))";
    if !client.query_one(lock, &[]).await?.try_get::<_, bool>(0)? {
        return Ok(MaintenanceReport::default());
    }

    let report = run_and_record(client, options).await;
    let unlock = client.execute("select pg_advisory_unlock(hashtextextended('outbox upkeep', 0))", &[]).await;
    let report = report?;
    unlock?;
    Ok(report)
}

async fn run_and_record(
    client: &mut Client,
    options: MaintenanceOptions,
) -> Result<MaintenanceReport, Error> {
    let mut run = Run::start(client, options).await?;
    let steps = run_steps(client, &mut run).await;
    if let Err(error) = &steps {
        run.postpone(DEFAULT_PARTITION, Cause::Error, telemetry::chain(error));
    }

    let report = run.finish(client).await;
    steps.and(report)
}

async fn run_steps(client: &mut Client, run: &mut Run) -> Result<(), Error> {
    partitions::create_missing(client, run).await?;
    prune::index_past_days(client, run).await?;
    if let Some(retention) = run.options.retention {
        prune::drop_expired(client, run, retention).await?;
    }
    Ok(())
}
