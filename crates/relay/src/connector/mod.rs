//! Connector mode: publishes the rows that a Debezium connector's slot delivers. `docs/design/connector.md` describes
//! the protocol.
//!
//! One replica, the **leader**, runs the `stream`. It writes the events that it cannot send at once to the **spill**,
//! which is a Brew outbox. Every replica publishes the spill with the ordinary loop.

mod event;
mod sender;
mod source;
pub(crate) mod spilled;
mod stream;

use std::time::Duration;

use outbox::{
    connection::own_schema,
    connector::{Leader, awaits_connector, take_over},
};
use telemetry::Repeats;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{Error, Mode, Report, Setup, gauges::StreamGauges, metrics, polling};
pub use event::{Data, Event, RawHeader, RawRecord, Router};
pub use source::Connector;
use stream::{Ended, health_part};

/// How often a replica tries to become the leader, also after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A stream that keeps failing sends its last batch again each time, so its retries slow down to this interval.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);

enum Takeover {
    Done,
    /// The connector is still running, which is a normal part of a handover. The error names the next step.
    Waiting(outbox::Error),
}

/// Waits until the connector has stopped, and the spill exists with this version's schema.
pub(crate) async fn await_takeover(setup: &Setup, connector: &Connector) -> Result<(), Error> {
    let errors = Repeats::default();
    let mut logged_step = String::new();
    loop {
        match try_takeover(setup, connector).await {
            Ok(Takeover::Done) => return Ok(()),
            Ok(Takeover::Waiting(reason)) => {
                let step = reason.to_string();
                setup.health.not_ready(health_part(setup), &step);
                if step != logged_step {
                    tracing::info!(source = setup.source.name, "{step}");
                    logged_step = step;
                }
            }
            Err(error @ outbox::Error::OutdatedSpill(_)) if setup.mode == Mode::UntilDrained => {
                return Err(Error::NeedsOperator(setup.source.name.clone(), error));
            }
            Err(error) => report_failure(setup, &error, &errors),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn try_takeover(setup: &Setup, connector: &Connector) -> Result<Takeover, outbox::Error> {
    let session = setup.direct_session();
    let mut client = outbox::connection::connect_for_relay(&session).await?;
    let schema = own_schema(&client, &session.url).await?;
    let migrations = outbox::migrations(&connector.outbox_name);

    let is_waiting = awaits_connector(&client, &connector.definition).await?;
    match take_over(&mut client, &connector.definition, &migrations, schema.as_deref()).await {
        Err(reason @ outbox::Error::NotReadyForCdc { .. }) if is_waiting => Ok(Takeover::Waiting(reason)),
        Err(outbox::Error::Outdated) => Err(outbox::Error::OutdatedSpill(connector.migrate_command.clone())),
        result => result.map(|()| Takeover::Done),
    }
}

/// Publishes the stream and the spill until `stop` is cancelled. In [`Mode::UntilDrained`], this also returns once the
/// events from before its start are published, and fails if the stream needs an operator.
pub(crate) async fn run(
    setup: &Setup,
    connector: &Connector,
    stop: &CancellationToken,
) -> Result<Report, Error> {
    setup.health.not_ready(health_part(setup), "not connected yet");
    let stream_ended = stop.child_token();
    let stream = async {
        let streamed = keep_streaming(setup, connector, stop).await;
        stream_ended.cancel();
        Ok(streamed)
    };
    let spill = Setup { mode: Mode::Forever, ..setup.clone() };
    let (streamed, spill_report) = tokio::try_join!(stream, polling::run(&spill, &stream_ended))?;

    let mut report = streamed?;
    report.add(spill_report);
    if !stop.is_cancelled() {
        report.add(polling::run(setup, stop).await?);
    }
    Ok(report)
}

async fn keep_streaming(
    setup: &Setup,
    connector: &Connector,
    stop: &CancellationToken,
) -> Result<Report, Error> {
    let session = setup.direct_session();
    let gauges = StreamGauges::new(&setup.source.name);
    let mut sender = sender::Sender::new(setup);
    let errors = Repeats::default();
    let mut restart_delay = RETRY_INTERVAL;
    let stand_by = || {
        setup.health.ready(health_part(setup));
        sleep(RETRY_INTERVAL)
    };
    loop {
        gauges.record_leading(false);
        let lead = async {
            // The takeover is repeated, because an operator may have emptied the outbox's tables.
            if let Takeover::Waiting(reason) = try_takeover(setup, connector).await? {
                return Err(reason);
            }
            let mut leader = Leader::acquire(&session, &connector.definition, stand_by).await?;
            let reader = leader.open(&session).await?;
            Ok(stream::Stream::new(setup, &*connector.router, leader, reader, stop))
        };
        let mut delay = RETRY_INTERVAL;
        let ended = match stop.run_until_cancelled(lead).await {
            None => break,
            Some(Err(error)) => Err(error),
            Some(Ok(stream)) => {
                tracing::info!(source = setup.source.name, slot = connector.definition.slot, "streaming");
                errors.clear();
                gauges.record_leading(true);
                let started = Instant::now();
                let ended = stream.run(&mut sender).await;
                if started.elapsed() < MAX_RESTART_DELAY {
                    delay = restart_delay;
                }
                restart_delay = MAX_RESTART_DELAY.min(delay * 2);
                ended
            }
        };
        let error = match ended {
            Ok(Ended::Finished) => break,
            Ok(Ended::Yielded) => continue,
            Err(error) => error,
        };
        if setup.mode == Mode::UntilDrained && Box::pin(needs_operator(&session, &error)).await {
            sender.close().await;
            return Err(Error::NeedsOperator(setup.source.name.clone(), error));
        }

        report_failure(setup, &error, &errors);
        stop.run_until_cancelled(sleep(delay)).await;
    }
    Ok(sender.close().await)
}

/// Some refusals end by themselves, as in a failover, so the stream's status must confirm the stop.
async fn needs_operator(session: &outbox::SessionOptions, error: &outbox::Error) -> bool {
    if !matches!(error, outbox::Error::NotReadyForCdc { .. }) {
        return false;
    }

    let Ok(client) = outbox::connection::connect_for_relay(session).await else { return false };
    matches!(outbox::connector::status(&client).await, Ok(Some(stream)) if stream.is_stopped)
}

fn report_failure(setup: &Setup, error: &outbox::Error, errors: &Repeats) {
    let error = database::reason(error).to_string();
    if let Some(times) = errors.count(&error) {
        tracing::error!(
            source = setup.source.name,
            error,
            times,
            "cannot read the connector's slot; retrying"
        );
    }
    metrics::count_failure(&setup.source.name, "outbox");
    setup.health.not_ready(health_part(setup), &error);
}
