//! The doctor's checks of whether an outbox's events are moving.

use std::time::Duration;

use outbox::Error;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

use super::{
    Level::{Problem, Warning},
    Report, texts,
};

/// A pending row of this age is late. The alert `OutboxDoesNotFlow` has the same limit.
const LATE_SECONDS: f64 = 60.0;
/// How long a running publisher has to publish the oldest row.
const PROGRESS_WAIT: Duration = Duration::from_secs(10);
const PROGRESS_POLL: Duration = Duration::from_millis(250);

/// A pooler's sessions keep the name of their last client, so they prove nothing.
const PUBLISHER_SESSIONS: &str = "
    select pid::text from pg_stat_activity
     where datname = current_database() and application_name = 'brew-relay' and pid <> pg_backend_pid()
       and (select source = 'client' from pg_settings where name = 'application_name')";

pub(super) async fn check(client: &mut Client, report: &mut Report) -> Result<(), Error> {
    let paused =
        texts(client, "select paused_by from outbox_control where paused_at is not null").await?.pop();
    if let Some(by) = &paused {
        report.add(Problem, format_args!("the outbox was paused by {by:?}"), "brewctl outbox resume");
    }
    for topic in outbox::denied_topics(client).await? {
        let fix = "grant the Kafka login Write on the topic";
        report.add(Problem, format_args!("the ACLs refuse writes to {topic}"), fix);
    }
    if let Some(row) = outbox::parked(client, 0, 1).await?.pop() {
        let found = format!("row {} cannot be sent: {}", row.outbox_id, row.reason);
        report.add(
            Problem,
            found,
            "list such rows with `brewctl outbox parked`, then redrive or discard them",
        );
    }
    if paused.is_none() {
        check_oldest_row(client, report).await?;
    }
    Ok(())
}

/// Notices a stall whose cause no other check knows.
async fn check_oldest_row(client: &mut Client, report: &mut Report) -> Result<(), Error> {
    let gauges = outbox::gauges(client).await?;
    let Some(id) = gauges.first_pending.filter(|_| gauges.oldest_pending_age_s > LATE_SECONDS) else {
        return Ok(());
    };
    let deadline = Instant::now() + PROGRESS_WAIT;
    loop {
        sleep(PROGRESS_POLL).await;
        if outbox::gauges(client).await?.first_pending != Some(id) {
            return Ok(());
        }
        if texts(client, PUBLISHER_SESSIONS).await?.is_empty() && outbox::replicas(client).await?.is_empty() {
            report.add(Warning, "rows are pending, and no publisher is connected", "start outbox-publisher");
            return Ok(());
        }
        if Instant::now() > deadline {
            let fix = format!("read the publisher's /readyz and log, and run: brewctl outbox explain {id}");
            report.add(Problem, format_args!("a publisher is connected, but row {id} stays pending"), fix);
            return Ok(());
        }
    }
}
