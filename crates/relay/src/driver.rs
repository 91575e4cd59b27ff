//! Runs the relay in the outbox's publish mode, which is polling or CDC. The mode is stored in the database, and the
//! relay switches when the stored mode changes.

use std::time::Duration;

use outbox::{Decider, Mode as PublishMode};
use telemetry::internal::Repeats;
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Delivery, Error, Mode, Report, TurnError, cdc, connector, drift, exactly_once, gauges,
    late_copies, maintenance, metrics, polling, presence::registered, requeue_scan, seeded_bugs, timers,
    tracker::Tracker,
};

/// How often the publish mode is read. A database with many outboxes uses a longer interval (see `shared/mod.rs`).
const MODE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the publish mode is read during a switch from CDC to polling. Polling cannot start until the CDC leader,
/// which is the replica that reads the WAL, has stopped.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

/// Publishes one outbox until `shutdown`, or until it is drained in [`Mode::UntilDrained`]. In [`Mode::Forever`], this
/// also updates its gauges, checks it for drift and maintains its partitions.
pub(crate) async fn run_outbox(setup: Config, shutdown: CancellationToken) -> Result<Report, Error> {
    if let Some(connector) = &setup.connector
        && shutdown
            .run_until_cancelled(Box::pin(connector::await_takeover(&setup, connector)))
            .await
            .is_none()
    {
        return Ok(Report::default());
    }

    let mut total = Report::default();
    loop {
        let report = run_tasks(&setup, &shutdown).await;
        let may_have_requeued = Box::pin(late_copies::finish(&setup)).await;
        total.add(report?);
        // Only a drain ends without a shutdown. It must also publish the rows that the repair has made pending.
        if !may_have_requeued? || shutdown.is_cancelled() {
            return Ok(total);
        }
    }
}

/// Runs the publish mode and the outbox's background tasks, until the publish mode ends.
async fn run_tasks(setup: &Config, shutdown: &CancellationToken) -> Result<Report, Error> {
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
        never = gauges::record_status(setup), if is_forever => match never {},
        never = timers::run(setup), if is_forever => match never {},
        never = drift::watch(setup), if is_forever => match never {},
        never = requeue_scan::scan_for_late_rows(setup), if is_forever => match never {},
        never = maintenance::in_slow_round(setup), if is_forever && setup.shared.upkeep.enabled => match never {},
    }
}

async fn follow_mode(setup: &Config, shutdown: &CancellationToken) -> Result<Report, Error> {
    let mut tracker = Tracker::new(setup);
    let mut setting_applied = false;
    while !shutdown.is_cancelled() {
        let pause = match Box::pin(prepare_mode(setup, &mut setting_applied)).await {
            Ok(Some(mode)) => {
                tracker.reset_delay();
                tracing::info!(source = setup.source.name, mode = mode.as_str(), "publishing");
                let (report, finished) = run_mode(setup, mode, &mut setting_applied, shutdown).await?;
                tracker.report.add(report);
                if finished {
                    break;
                }
                continue;
            }
            Ok(None) => HANDOVER_INTERVAL,
            Err(error) if error.needs_operator() && setup.mode == Mode::UntilDrained => {
                return Err(Error::Options(vec![format!("sources.{}: {error}", setup.source.name)]));
            }
            Err(error) => tracker.failed(&error.into(), false),
        };
        shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
    Ok(tracker.report)
}

/// Returns the publish mode to run in. In CDC mode, the shards are reserved for the CDC leader, so a switch to polling
/// must first release them. Returns `None` if the switch has to wait because another replica is still reading the WAL.
async fn prepare_mode(
    setup: &Config,
    setting_applied: &mut bool,
) -> Result<Option<PublishMode>, outbox::Error> {
    let session = setup.options.direct_session(&setup.source);
    let borrowed = setup.database.checks.client(&session).await?;
    outbox::check_fixed_rows(&borrowed.client).await?;
    if outbox::internal::connector::is_spill(&borrowed.client).await? {
        let rule = "be published with its connector's file (--debezium, or sources.NAME.debezium)";
        return Err(outbox::Error::Invalid { field: "this outbox", rule });
    }
    borrowed.give_back();
    if setup.mode == Mode::UntilDrained {
        check_schema_version(setup).await?;
        apply_mode_setting(setup, setting_applied).await?;
    }
    let borrowed = setup.database.checks.client(&session).await?;
    let is_polling = outbox::shared::is_polling(&borrowed.client).await?;
    borrowed.give_back();
    if is_polling { Ok(Some(PublishMode::Polling)) } else { cdc::effective_mode(setup).await }
}

/// Fails if the outbox lacks a migration that publishing needs. Most migrations are not needed for that.
async fn check_schema_version(setup: &Config) -> Result<(), outbox::Error> {
    let session = setup.options.direct_session(&setup.source);
    let borrowed = setup.database.checks.client(&session).await?;
    if outbox::missing_migrations(&borrowed.client, &outbox::migrations("any")).await?.is_empty() {
        borrowed.give_back();
        return Ok(());
    }

    let outdated = [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::UNDEFINED_FUNCTION];
    match outbox::Session::on(borrowed.client, &session).await {
        Err(outbox::Error::Session(error)) if error.code().is_some_and(|code| outdated.contains(code)) => {
            Err(outbox::Error::Invalid {
                field: "the outbox",
                rule: "be upgraded with `outbox-publisher migrate`",
            })
        }
        prepared => prepared.map(drop),
    }
}

/// Switches the outbox to the publish mode that the publisher's settings ask for, if any. This happens once per run.
async fn apply_mode_setting(setup: &Config, setting_applied: &mut bool) -> Result<(), outbox::Error> {
    let (Some(mode), false) = (setup.source.mode.wanted(), *setting_applied) else { return Ok(()) };
    let session = setup.options.direct_session(&setup.source);
    let decider = Decider { who: "publisher", why: "its settings" };
    if mode == PublishMode::Cdc {
        // Use a separate connection, because creating the replication slot waits for all open transactions.
        let mut client = outbox::internal::connect_for_relay(&session).await?;
        outbox::internal::limit_silence(&client, session.idle_in_transaction_timeout).await?;
        // First check that this role can read the WAL. If it cannot, the switch would stop the other replicas from
        // polling, and no replica would publish.
        outbox::check_stream(&client).await?.usable()?;
        outbox::set_mode(&mut client, mode, decider).await?;
    } else {
        let mut borrowed = setup.database.checks.client(&session).await?;
        outbox::set_mode(&mut borrowed.client, mode, decider).await?;
        borrowed.give_back();
    }
    *setting_applied = true;
    Ok(())
}

/// Publishes in `mode` until the relay finishes or the stored mode changes. Returns the totals, and whether the relay
/// has finished.
async fn run_mode(
    setup: &Config,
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
async fn mode_changed(setup: &Config, mode: PublishMode, setting_applied: &mut bool) {
    let session = setup.options.direct_session(&setup.source);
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
        let changed = async {
            let borrowed = setup.database.checks.client(&session).await?;
            // One query answers the usual case.
            if mode == PublishMode::Polling && outbox::internal::stays_polling(&borrowed.client).await? {
                borrowed.give_back();
                return Ok(false);
            }
            let orphaned = mode == PublishMode::Polling && outbox::is_streaming(&borrowed.client).await?;
            let changed = orphaned || outbox::effective_mode(&borrowed.client).await?.0 != mode;
            borrowed.give_back();
            Ok::<_, outbox::Error>(changed)
        };
        match changed.await {
            Ok(true) => return,
            Ok(false) => {}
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
