//! The `doctor` checks that detect whether an outbox is being published. These checks report a paused outbox, a topic
//! to which the broker refuses writes, a parked row, and a row that stays pending. They also report the rows
//! that stay pending in a bridged table, a transaction that slows the polls, and overdue partitions.

use std::time::Duration;

use messaging::send_failure::{KafkaError, SendFailure};
use outbox::{
    Error,
    admin::{WaitingTopic, lingering_writer, pause_reason, recent_kafka_problem, waiting_topics},
    bridge::{Status, pending_source_rows},
    kafka::unfinished_repartition,
    maintenance::{overdue_partitions, recent_overdue},
    timers::{self, Timer},
};
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

use super::{layouts::FOREIGN_CLUSTER_FIX, query::texts, report::Report};

/// A row counts as late once it has been pending for this many seconds. The alert `OutboxDoesNotFlow` uses the same
/// limit.
pub(super) const LATE_SECONDS: f64 = 60.0;
/// If the oldest pending row is older than `LATE_SECONDS`, `doctor` waits this long for a connected publisher to
/// publish it. If the row is still pending afterwards, `doctor` reports a problem.
const PROGRESS_WAIT: Duration = Duration::from_secs(10);
const PROGRESS_POLL: Duration = Duration::from_millis(250);

/// Lists the Postgres sessions of running publishers. Behind a pooler, the query
/// deliberately returns no rows. A pooled session keeps the `application_name` of its last client, so the name would
/// not prove that a publisher is still connected.
const PUBLISHER_SESSIONS: &str = "
    select pid::text from pg_stat_activity
     where datname = current_database() and application_name = 'brew-relay'
       and (select source = 'client' from pg_settings where name = 'application_name')";

pub(super) async fn check(client: &mut Client, report: &mut Report) -> Result<(), Error> {
    let paused = pause_reason(client).await?;
    if let Some(run) = unfinished_repartition(client).await? {
        let fix = format!("unless it is still running, finish it with `brewctl {}`", run.subcommand());
        report.problem("a repartition has paused the outbox, and has not finished", fix);
    } else if let Some(reason) = &paused {
        report.problem(format_args!("the outbox was {reason}"), "brewctl outbox resume");
    }
    for bridge in outbox::bridge::bridges(client).await?.iter().filter(|bridge| bridge.problem.is_none()) {
        check_bridge(client, bridge, report).await;
    }
    check_unsent_rows(client, report).await?;
    check_timers(client, report).await?;
    if paused.is_none() {
        check_oldest_row(client, report).await?;
    }
    if let Some(writer) = lingering_writer(client).await? {
        report.warning(writer, "have its application commit it or roll it back");
    }
    Ok(())
}

/// Reports the publishers' stored findings, because their retention can differ from this command's. Without a
/// publisher, checks tomorrow's partition if the settings say that the outbox `is_maintained`.
pub(super) async fn check_partitions(
    client: &Client,
    is_maintained: bool,
    report: &mut Report,
) -> Result<(), Error> {
    let mut findings = recent_overdue(client).await?;
    if findings.is_empty() && is_maintained && !has_publisher(client).await? {
        findings.extend(overdue_partitions(client, None).await?.iter().map(|missing| missing.finding(false)));
    }

    findings.into_iter().for_each(|finding| report.add(finding));
    Ok(())
}

async fn has_publisher(client: &Client) -> Result<bool, Error> {
    Ok(!texts(client, PUBLISHER_SESSIONS).await?.is_empty()
        || !outbox::replicas::replicas(client).await?.is_empty())
}

async fn check_unsent_rows(client: &mut Client, report: &mut Report) -> Result<(), Error> {
    if let Some(problem) = recent_kafka_problem(client).await? {
        let found = format!("a publisher reported within the last minute: {problem}");
        let is_waiting =
            outbox::admin::gauges(client).await?.oldest_pending_age_s > PROGRESS_WAIT.as_secs_f64();
        let error = KafkaError::parse(&problem);
        match is_waiting && error != KafkaError::Throttled {
            _ if SendFailure::parse(&problem) == SendFailure::ForeignCluster => {
                report.problem(found, FOREIGN_CLUSTER_FIX)
            }
            true => report.problem(found, error.fix()),
            false => report.warning(found, error.fix()),
        }
    }
    // The check of the layouts reports a restore, because its fix needs Kafka's partition count.
    let is_refusal = |reason: &str| {
        let cause = SendFailure::parse(reason);
        cause.is_refusal() && cause != SendFailure::RestoredLayout
    };
    for WaitingTopic { topic, reason } in waiting_topics(client, is_refusal).await? {
        let cause = SendFailure::parse(&reason);
        let fix = format!("{}; the rows are then sent by themselves", cause.fix());
        match cause.kafka_error().is_denial() {
            true => report.problem(format_args!("the ACLs refuse writes to {topic}"), fix),
            false => report.problem(format_args!("rows for {topic} cannot be sent: {reason}"), fix),
        }
    }
    let first_parked = "select least((select min(id) from outbox where parked_at is not null),
                                     (select min(outbox_id) from outbox_blocked where retry_at is null)) - 1";
    let Some(before) = client.query_typed_one(first_parked, &[]).await?.try_get(0)? else { return Ok(()) };
    for row in outbox::admin::parked(client, before, 1).await? {
        let cause = SendFailure::parse(&row.reason);
        let fix = match cause {
            SendFailure::UnmappedByBridge | SendFailure::UnmappedByConnector => cause.fix().to_owned(),
            _ => format!(
                "for {:?}, {}; then list such rows with `brewctl outbox parked`, and redrive them",
                row.topic,
                cause.fix()
            ),
        };
        report.problem(format_args!("row {} cannot be sent: {}", row.outbox_id, row.reason), fix);
    }
    Ok(())
}

async fn check_timers(client: &Client, report: &mut Report) -> Result<(), Error> {
    for Timer { key, last_error, is_overdue, .. } in timers::list(client, "", 1).await? {
        if let Some(error) = last_error {
            let fix = "remove the cause; the timer is tried again every ten seconds";
            report.problem(format_args!("the outbox refuses the timer {key:?}: {error}"), fix);
        } else if is_overdue {
            let fix = "start a publisher, or end the transaction that locks its aggregate";
            report.problem(format_args!("the timer {key:?} is over a minute late"), fix);
        }
    }
    Ok(())
}

async fn check_bridge(client: &mut Client, bridge: &Status, report: &mut Report) {
    match pending_source_rows(client, bridge).await {
        Ok(None) => report.ok(format_args!("the bridge of {} is active", bridge.table)),
        Ok(Some(drift)) => report.drift(&drift),
        Err(error) => report.warning(
            format_args!("cannot count the pending rows of {}: {}", bridge.table, telemetry::chain(&error)),
            "count them yourself; after a timeout, create an index for the --pending condition",
        ),
    }
}

/// If the oldest pending row is older than `LATE_SECONDS`, waits for it to be published. Reports the row if it stays
/// pending. This detects a stall even if no other check finds its cause.
async fn check_oldest_row(client: &mut Client, report: &mut Report) -> Result<(), Error> {
    let gauges = outbox::admin::gauges(client).await?;
    let Some(id) = gauges.first_pending.filter(|_| gauges.oldest_pending_age_s > LATE_SECONDS) else {
        return Ok(());
    };
    let deadline = Instant::now() + PROGRESS_WAIT;
    loop {
        sleep(PROGRESS_POLL).await;
        if outbox::admin::gauges(client).await?.first_pending != Some(id) {
            return Ok(());
        }
        if !has_publisher(client).await? {
            report.warning("rows are pending, and no publisher is connected", "start outbox-publisher");
            return Ok(());
        }
        if report.has_waited || Instant::now() > deadline {
            report.has_waited = true;
            let fix = format!("read the publisher's /readyz and log, and run: brewctl outbox explain {id}");
            report.problem(format_args!("a publisher is connected, but row {id} stays pending"), fix);
            return Ok(());
        }
    }
}
