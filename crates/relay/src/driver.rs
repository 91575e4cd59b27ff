//! Runs the relay in the publish mode that is stored in the outbox, and switches modes when the stored mode changes.

use std::time::Duration;

use outbox::{Decider, Mode as PublishMode};
use tokio_util::sync::CancellationToken;

use crate::{
    Delivery, Error, Mode, RecordFormat, Report, RunSetup, Setup, TurnError, cdc, exactly_once, gauges,
    metrics, notify_listener::listen, polling, seeded_bugs, tracker::Tracker,
};

/// How often the publish mode is read.
const MODE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the publish mode is read during a switch to polling, while polling must wait for the CDC leader to stop
/// reading the WAL.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

/// Publishes an outbox until `shutdown` is cancelled, or until the outbox is drained in [`Mode::UntilDrained`]. A batch
/// in progress is finished first. Failures are logged and retried, with a backoff that grows from 50 ms to 5 s.
///
/// This does not maintain the outbox's partitions. Run [`upkeep`](crate::upkeep) as a separate task for that.
///
/// # Errors
/// Returns an error if the options are invalid or a worker panics. The options are checked before connecting.
pub async fn run(setup: Setup, shutdown: CancellationToken) -> Result<Report, Error> {
    run_with_format(setup, RecordFormat::Brew, shutdown).await
}

/// Publishes an outbox as [`run`] does, with the headers that `format` selects.
///
/// # Errors
/// Returns the same errors as [`run`].
pub async fn run_with_format(
    setup: Setup,
    format: RecordFormat,
    shutdown: CancellationToken,
) -> Result<Report, Error> {
    let setup = RunSetup::new(setup, format);
    let RunSetup { source, options, .. } = &setup;
    options.validate()?;
    setup.health.not_ready(setup.health_part(), "not connected yet");
    let done = shutdown.child_token();
    // The guard stops the background tasks if this future is dropped before it finishes.
    let _cancel_on_drop = done.clone().drop_guard();
    let listener = (source.listen && setup.mode == Mode::Forever).then(|| {
        let session = options.direct_session(source);
        tokio::spawn(listen(source.name.clone(), session, setup.wake.clone(), done.clone()))
    });
    let gauges = (setup.mode == Mode::Forever).then(|| {
        let session = options.direct_session(source);
        tokio::spawn(gauges::run(source.name.clone(), session, setup.health.clone(), done.clone()))
    });
    let report = follow_mode(&setup, &shutdown).await;
    done.cancel();
    for task in [listener, gauges].into_iter().flatten() {
        task.await?;
    }
    report
}

async fn follow_mode(setup: &RunSetup, shutdown: &CancellationToken) -> Result<Report, Error> {
    let mut tracker = Tracker::new(setup);
    let mut setting_applied = false;
    while !shutdown.is_cancelled() {
        let pause = match prepare_mode(setup, &mut setting_applied).await {
            Ok(Some(mode)) => {
                tracker.reset_delay();
                let (report, finished) = run_mode(setup, mode, &mut setting_applied, shutdown).await?;
                tracker.report.add(report);
                if finished {
                    break;
                }
                continue;
            }
            Ok(None) => HANDOVER_INTERVAL,
            Err(error) => tracker.failed(&error.into(), false),
        };
        shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
    Ok(tracker.report)
}

/// Returns the publish mode to run in. Polling cannot claim the shards that a CDC leader has taken over, so a switch to
/// polling first releases them. Returns `None` if that must wait, because another replica is still reading the WAL.
async fn prepare_mode(
    setup: &RunSetup,
    setting_applied: &mut bool,
) -> Result<Option<PublishMode>, outbox::Error> {
    outbox::check_fixed_rows(&outbox::connect(&setup.options.direct_session(&setup.source)).await?).await?;
    if setup.mode == Mode::UntilDrained {
        apply_mode_setting(setup, setting_applied).await?;
    }
    cdc::effective_mode(setup).await
}

/// Switches the outbox to the publish mode that the publisher's settings ask for, if any. This happens once per run.
async fn apply_mode_setting(setup: &RunSetup, setting_applied: &mut bool) -> Result<(), outbox::Error> {
    let (Some(mode), false) = (setup.source.mode.wanted(), *setting_applied) else { return Ok(()) };
    let mut client = outbox::connect(&setup.options.direct_session(&setup.source)).await?;
    if mode == PublishMode::Cdc {
        // First check that this role can read the WAL. If it cannot, the switch would stop the other replicas from
        // polling, and no replica would publish.
        outbox::check_stream(&client).await?.usable()?;
    }
    outbox::set_mode(&mut client, mode, Decider { who: "publisher", why: "its settings" }).await?;
    *setting_applied = true;
    Ok(())
}

/// Publishes in `mode` until the relay finishes or the stored mode changes. Returns the totals, and whether the relay
/// has finished.
async fn run_mode(
    setup: &RunSetup,
    mode: PublishMode,
    setting_applied: &mut bool,
    shutdown: &CancellationToken,
) -> Result<(Report, bool), Error> {
    let stop = shutdown.child_token();
    let changed = async {
        match setup.mode {
            Mode::Forever => mode_changed(setup, mode, setting_applied).await,
            Mode::UntilDrained => std::future::pending().await,
        }
    };
    let work = async {
        match (mode, setup.source.delivery) {
            (PublishMode::Polling, Delivery::AtLeastOnce) if seeded_bugs::any_armed() => {
                Ok(seeded_bugs::run(setup, &stop).await)
            }
            (PublishMode::Polling, Delivery::AtLeastOnce) => polling::run(setup, &stop).await,
            (PublishMode::Polling, Delivery::ExactlyOnce) => exactly_once::run(setup, &stop).await,
            (PublishMode::Cdc, Delivery::AtLeastOnce) => Ok(cdc::run(setup, &stop).await),
            (PublishMode::Cdc, Delivery::ExactlyOnce) => {
                let why = "exactly-once delivery requires polling, but the outbox is in CDC mode: run `brewctl \
                     outbox mode polling`";
                tracing::error!(source = setup.source.name, "{why}");
                setup.health.not_ready(setup.health_part(), why);
                stop.cancelled().await;
                Ok(Report::default())
            }
        }
    };
    tokio::pin!(work, changed);
    tokio::select! {
        report = &mut work => return Ok((report?, !stop.is_cancelled() || shutdown.is_cancelled())),
        () = &mut changed => stop.cancel(),
    }
    tracing::info!(source = setup.source.name, from = mode.as_str(), "switching publish mode");
    Ok((work.await?, false))
}

/// Waits until the stored publish mode differs from `mode`. In polling mode, this also returns if some shards are still
/// reserved for the CDC leader, which happens when that leader dies during a switch.
async fn mode_changed(setup: &RunSetup, mode: PublishMode, setting_applied: &mut bool) {
    let session = setup.options.direct_session(&setup.source);
    let (mut client, mut last_error) = (None, String::new());
    loop {
        // Switch to the configured publish mode here, concurrently with publishing. A switch to CDC creates a
        // replication slot, which waits for all open transactions and would otherwise delay publishing.
        if let Err(error) = apply_mode_setting(setup, setting_applied).await {
            let error = TurnError::from(error);
            metrics::failed(&setup.source.name, &error);
            let text = telemetry::chain(&error);
            if text != last_error {
                tracing::error!(source = setup.source.name, error = text, "failed to set publish mode");
                last_error = text;
            }
        }
        tokio::time::sleep(MODE_INTERVAL).await;
        let connected = match client.take() {
            Some(client) => Ok(client),
            None => outbox::connect(&session).await,
        };
        let Ok(connected) = connected else { continue };
        let changed = async {
            let orphaned = mode == PublishMode::Polling && outbox::is_streaming(&connected).await?;
            Ok::<_, outbox::Error>(orphaned || outbox::effective_mode(&connected).await?.0 != mode)
        };
        match changed.await {
            Ok(true) => return,
            Ok(false) => client = Some(connected),
            Err(error) => {
                tracing::debug!(
                    source = setup.source.name,
                    error = telemetry::chain(&error),
                    "failed to query publish mode"
                );
            }
        }
    }
}
