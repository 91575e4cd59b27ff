//! Runs the relay in the outbox's publish mode, which is polling or CDC. The mode is stored in the database, and the
//! relay switches when the stored mode changes.

use std::time::Duration;

use database::Decider;
use outbox::{
    cdc::{Mode as PublishMode, is_streaming, set_mode, stays_polling},
    install::{check_fixed_rows, require_current},
};
use telemetry::Repeats;
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

use crate::{
    Delivery, Error, Mode, Report, Setup, TurnError, cdc, connector, drift, exactly_once, gauges,
    late_copies, maintenance, metrics, polling, presence::registered, requeue_scan, routing::cluster,
    seeded_bugs, timers, tracker::Tracker,
};

/// How often the publish mode is read. A database with many outboxes uses a longer interval (see `shared/mod.rs`).
const MODE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the publish mode is read during a switch from CDC to polling. Polling cannot start until the CDC leader,
/// which is the replica that reads the WAL, has stopped.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

/// Publishes one outbox until `shutdown`, or until it is drained in [`Mode::UntilDrained`]. In [`Mode::Forever`], this
/// also updates its gauges, checks it for drift and maintains its partitions.
pub(crate) async fn run_outbox(setup: Setup, shutdown: CancellationToken) -> Result<Report, Error> {
    let mut tracker = Tracker::new(&setup);
    let started = Box::pin(async {
        match &setup.connector {
            Some(connector) => connector::await_takeover(&setup, connector).await,
            None => await_current_schema(&setup, &mut tracker).await,
        }
    });
    if shutdown.run_until_cancelled(started).await.transpose()?.is_none() {
        return Ok(tracker.report);
    }

    let mut total = tracker.report;
    loop {
        let report = match setup.mode {
            Mode::Forever => run_tasks(&setup, &shutdown).await,
            Mode::UntilDrained => Box::pin(drain(&setup, &shutdown)).await,
        };
        let may_have_requeued = Box::pin(late_copies::finish(&setup)).await;
        total.add(report?);
        // Only a drain ends without a shutdown. It must also publish the rows that the repair has made pending.
        if !may_have_requeued? || shutdown.is_cancelled() {
            return Ok(total);
        }
    }
}

/// Waits until `migrate` has applied this version's migrations. The relay is not ready meanwhile, and names the cause.
async fn await_current_schema(setup: &Setup, tracker: &mut Tracker<'_>) -> Result<(), Error> {
    while let Err(error) = setup.with_client(async |client| require_current(client).await).await {
        tokio::time::sleep(retry_delay(setup, tracker, error)?).await;
    }
    Ok(())
}

/// Reports `error`, and returns the delay before the next attempt. A drain fails instead of waiting for an operator.
fn retry_delay(setup: &Setup, tracker: &mut Tracker<'_>, error: outbox::Error) -> Result<Duration, Error> {
    if error.needs_operator() && setup.mode == Mode::UntilDrained {
        return Err(Error::NeedsOperator(setup.source.name.clone(), error));
    }
    Ok(tracker.failed(&error.into(), false))
}

/// Like [`run_tasks`], but fails if rows remain that cannot be sent until an operator acts.
async fn drain(setup: &Setup, shutdown: &CancellationToken) -> Result<Report, Error> {
    let stop = shutdown.child_token();
    let mut tasks = Box::pin(run_tasks(setup, &stop));
    let problem = tokio::select! {
        report = &mut tasks => match (report?, setup.layouts.stopped_topic()) {
            (report, None) => return Ok(report),
            (_, Some(problem)) => problem,
        },
        problem = cluster::until_foreign(setup) => {
            stop.cancel();
            tasks.await?;
            problem
        }
    };
    Err(Error::Undeliverable(setup.source.name.clone(), problem))
}

/// Runs the publish mode and the outbox's background tasks, until the publish mode ends.
async fn run_tasks(setup: &Setup, shutdown: &CancellationToken) -> Result<Report, Error> {
    let is_forever = setup.mode == Mode::Forever;
    let publish = async {
        let mut report = Report::default();
        let timer_errors = Repeats::default();
        // An error in the timers holds up no other event, but the outbox is not drained until they have fired.
        loop {
            let fired = timers::run_once(setup, &timer_errors);
            let is_last_round = is_forever || shutdown.run_until_cancelled(fired).await.unwrap_or(true);
            report.add(match &setup.connector {
                Some(connector) => Box::pin(connector::run(setup, connector, shutdown)).await?,
                None => follow_mode(setup, shutdown).await?,
            });
            if is_last_round {
                return Ok(report);
            }
        }
    };
    tokio::select! {
        report = publish => report,
        never = late_copies::repair(setup) => match never {},
        never = cluster::watch(setup), if is_forever => match never {},
        never = gauges::record_status(setup), if is_forever => match never {},
        never = timers::run(setup), if is_forever => match never {},
        never = drift::watch(setup), if is_forever => match never {},
        never = requeue_scan::run(setup), if is_forever => match never {},
        never = maintenance::run(setup), if is_forever && setup.upkeep.enabled => match never {},
    }
}

async fn follow_mode(setup: &Setup, shutdown: &CancellationToken) -> Result<Report, Error> {
    let mut tracker = Tracker::new(setup);
    let mut setting_applied = false;
    while !shutdown.is_cancelled() {
        match Box::pin(prepare_mode(setup, &mut setting_applied)).await {
            Ok(Some(mode)) => {
                tracker.reset_delay();
                tracing::info!(source = setup.source.name, mode = mode.as_str(), "publishing");
                let (report, finished) = run_mode(setup, mode, &mut setting_applied, shutdown).await?;
                tracker.report.add(report);
                if finished {
                    break;
                }
            }
            Ok(None) => _ = shutdown.run_until_cancelled(tokio::time::sleep(HANDOVER_INTERVAL)).await,
            Err(error) => {
                let pause = retry_delay(setup, &mut tracker, error)?;
                shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
                // A missing outbox passes the first check of the schema, and an older release may install it later.
                let checked = Box::pin(await_current_schema(setup, &mut tracker));
                shutdown.run_until_cancelled(checked).await.transpose()?;
            }
        }
    }
    Ok(tracker.report)
}

/// Returns the publish mode to run in. In CDC mode, the shards are reserved for the CDC leader, so a switch to polling
/// must first release them. Returns `None` if the switch has to wait because another replica is still reading the WAL.
async fn prepare_mode(
    setup: &Setup,
    setting_applied: &mut bool,
) -> Result<Option<PublishMode>, outbox::Error> {
    setup.with_client(async |client| check_outbox(client).await).await?;
    if setup.mode == Mode::UntilDrained {
        apply_mode_setting(setup, setting_applied).await?;
    }
    let is_polling = setup.with_client(async |client| outbox::cdc::is_polling(client).await).await?;
    if is_polling { Ok(Some(PublishMode::Polling)) } else { cdc::effective_mode(setup).await }
}

/// Fails if the outbox is damaged, or belongs to a connector.
async fn check_outbox(client: &Client) -> Result<(), outbox::Error> {
    check_fixed_rows(client).await?;
    if outbox::connector::is_spill(client).await? {
        let rule = "be published with its connector's file (--debezium, or sources.NAME.debezium)";
        return Err(outbox::Error::Invalid { field: "this outbox", rule });
    }
    Ok(())
}

/// Switches the outbox to the publish mode that the publisher's settings ask for, if any. This happens once per run.
async fn apply_mode_setting(setup: &Setup, setting_applied: &mut bool) -> Result<(), outbox::Error> {
    let (Some(mode), false) = (setup.source.mode.wanted(), *setting_applied) else { return Ok(()) };
    let session = setup.direct_session();
    let decider = Decider { who: "publisher", why: "its settings" };
    if mode == PublishMode::Cdc {
        // Use a separate connection, because creating the replication slot waits for all open transactions.
        let mut client = outbox::connection::connect_for_relay(&session).await?;
        outbox::connection::limit_silence(&client, session.idle_in_transaction_timeout).await?;
        // First check that this role can read the WAL. If it cannot, the switch would stop the other replicas from
        // polling, and no replica would publish.
        outbox::cdc::check_stream(&client).await?.usable()?;
        set_mode(&mut client, mode, decider).await?;
    } else {
        setup.with_client(async |client| set_mode(client, mode, decider).await).await?;
    }
    *setting_applied = true;
    Ok(())
}

/// Publishes in `mode` until the relay finishes or the stored mode changes. Returns the totals, and whether the relay
/// has finished.
async fn run_mode(
    setup: &Setup,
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
    // The large futures are boxed, because every outbox would otherwise reserve memory for them.
    let work = async {
        match (mode, setup.source.delivery) {
            (PublishMode::Polling, Delivery::AtLeastOnce) if seeded_bugs::any_armed() => {
                Ok(Box::pin(seeded_bugs::run(setup, &stop)).await)
            }
            (PublishMode::Polling, Delivery::AtLeastOnce) => polling::run(setup, &stop).await,
            (PublishMode::Polling, Delivery::ExactlyOnce) => {
                Box::pin(registered(setup, exactly_once::run(setup, &stop))).await
            }
            (PublishMode::Cdc, Delivery::AtLeastOnce) => {
                Ok(Box::pin(registered(setup, Box::pin(cdc::run(setup, &stop)))).await)
            }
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
async fn mode_changed(setup: &Setup, mode: PublishMode, setting_applied: &mut bool) {
    let errors = Repeats::default();
    loop {
        // Switch to the configured publish mode here, while the relay is already publishing. A switch to CDC creates a
        // replication slot, and must wait for all open transactions to do so. Switching before the relay starts would
        // therefore delay publishing.
        if let Err(error) = apply_mode_setting(setup, setting_applied).await {
            let error = TurnError::from(error);
            metrics::failed(&setup.source.name, &error);
            let text = telemetry::chain(&error);
            if let Some(times) = errors.count(&text) {
                tracing::error!(
                    source = setup.source.name,
                    error = text,
                    times,
                    "failed to set publish mode"
                );
            }
        }
        tokio::time::sleep(setup.round_wait(MODE_INTERVAL)).await;
        let changed = setup.with_client(async |client| {
            // One query answers the usual case.
            if mode == PublishMode::Polling && stays_polling(client).await? {
                return Ok(false);
            }
            let orphaned = mode == PublishMode::Polling && is_streaming(client).await?;
            Ok(orphaned || outbox::cdc::effective_mode(client).await?.0 != mode)
        });
        match changed.await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let error = telemetry::chain(&error);
                tracing::debug!(source = setup.source.name, error, "failed to query publish mode");
            }
        }
    }
}
