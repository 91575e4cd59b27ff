//! The relay of one outbox: follows its mode, and drives it that way, until shutdown.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use outbox::{Decider, Keeper, Mode as Way, Wake};
use runtime::Health;
use tokio_util::sync::CancellationToken;

use crate::{
    Error, cdc,
    ears::listen,
    gauges,
    options::{Delivery, Options, Source, Target},
    polling, tell,
    turn::{Observer, TurnError},
};

/// How often it is asked which way is wanted.
const FOLLOW: Duration = Duration::from_secs(1);
/// How soon, while the one who publishes the other way comes to its end.
const HANDOVER: Duration = Duration::from_millis(50);

/// For so long who does not reach the broker leaves a lane, or the log, to others, who ask for it each second.
const LET_GO: Duration = Duration::from_secs(2);

/// When to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// At shutdown only.
    Forever,
    /// When nothing is pending in the source.
    UntilDrained,
}

/// What a run came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// Rows that were acknowledged and marked, or acknowledged and left for another mark.
    pub published: usize,
    /// Turns that did not go well.
    pub failed_turns: usize,
}

/// What it takes to publish one outbox.
pub struct Setup {
    /// Where the rows are.
    pub source: Source,
    /// Where the records go.
    pub target: Target,
    /// How the relay works.
    pub options: Options,
    /// When to stop.
    pub mode: Mode,
    /// Is told whether this relay is ready.
    pub health: Health,
    /// Is told of each record.
    pub observer: Option<Observer>,
    /// Wakes the relay; without a wake-up it looks by itself, a little later.
    pub wake: Wake,
}

/// Publishes the outbox of `setup`, the way its mode says, until `setup.mode` or `shutdown` says stop; the turn that is
/// under way is ended first. Whatever goes wrong in a turn is logged and tried again, with pauses from 50 ms to 5 s.
/// The outbox's tables are kept by [`upkeep`](crate::upkeep), beside this.
///
/// # Errors
/// Options that do not fit together, before anything is connected; or a panic.
pub async fn run(setup: Setup, shutdown: CancellationToken) -> Result<Report, Error> {
    let Setup { source, options, .. } = &setup;
    options.validate()?;
    setup.health.not_ready(part(&source.name), "not connected yet");
    let done = shutdown.child_token();
    // Also when this is dropped.
    let _ends = done.clone().drop_guard();
    let ears = (source.listen && setup.mode == Mode::Forever).then(|| {
        let session = options.direct_session(source);
        tokio::spawn(listen(source.name.clone(), session, setup.wake.clone(), done.clone()))
    });
    let gauges = (setup.mode == Mode::Forever).then(|| {
        let session = options.direct_session(source);
        tokio::spawn(gauges::watch(source.name.clone(), session, done.clone()))
    });
    let report = follow(&setup, &shutdown).await;
    done.cancel();
    for task in [ears, gauges].into_iter().flatten() {
        task.await?;
    }
    report
}

async fn follow(setup: &Setup, shutdown: &CancellationToken) -> Result<Report, Error> {
    let mut total = Report::default();
    let mut waits = pauses();
    let mut told = false;
    while !shutdown.is_cancelled() {
        let pause = match wanted(setup, &mut told).await {
            Ok(Some(way)) => {
                waits = pauses();
                let (report, ended) = drive(setup, way, &mut told, shutdown).await?;
                total.published += report.published;
                total.failed_turns += report.failed_turns;
                if ended {
                    return Ok(total);
                }
                continue;
            }
            Ok(None) => HANDOVER,
            Err(error) => {
                total.failed_turns += 1;
                let pause = waits.next().unwrap_or_default();
                let error = TurnError::from(error);
                say(&setup.source.name, &error, pause);
                setup.health.not_ready(part(&setup.source.name), error.to_string());
                pause
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = shutdown.cancelled() => {}
        }
    }
    Ok(total)
}

/// Which way is wanted; none while a stream is to end and has not.
async fn wanted(setup: &Setup, told: &mut bool) -> Result<Option<Way>, outbox::Error> {
    let session = setup.options.direct_session(&setup.source);
    if setup.mode == Mode::UntilDrained {
        tell_mode(setup, told).await?;
    }
    let mut keeper = Keeper::connect(&session).await?;
    let (way, why) = keeper.way().await?;
    if way == Way::Cdc {
        return Ok(Some(Way::Cdc));
    }
    let ended = keeper.end().await?;
    let Some(why) = why else { return Ok(ended.then_some(Way::Polling)) };
    match (ended, setup.mode) {
        (true, _) => {}
        // Another replica can read the log, and does: until it has published all, or for as long as it lives.
        (false, Mode::UntilDrained) => return Ok(Some(Way::Cdc)),
        (false, Mode::Forever) => return Err(why),
    }
    let (source, error) = (&setup.source.name, telemetry::chain(&why));
    tracing::error!(
        source,
        error,
        "the publish mode is cdc, but the WAL cannot be streamed; falling back to polling"
    );
    Ok(Some(Way::Polling))
}

/// Says, once, how the settings want the outbox to be published.
async fn tell_mode(setup: &Setup, told: &mut bool) -> Result<(), outbox::Error> {
    let (Some(mode), false) = (setup.source.mode.wanted(), *told) else { return Ok(()) };
    let mut client = outbox::connect(&setup.options.direct_session(&setup.source)).await?;
    if mode == Way::Cdc {
        // With this login, or the others would stop for nobody.
        outbox::check_stream(&client).await?.usable()?;
    }
    outbox::set_mode(&mut client, mode, Decider { who: "publisher", why: "its settings" }).await?;
    *told = true;
    Ok(())
}

/// Publishes `way` until shutdown, or the other way is wanted, or nothing is pending; says whether it ended by itself.
async fn drive(
    setup: &Setup,
    way: Way,
    told: &mut bool,
    shutdown: &CancellationToken,
) -> Result<(Report, bool), Error> {
    let stop = shutdown.child_token();
    let changed = async {
        match setup.mode {
            Mode::Forever => other_than(setup, way, told).await,
            Mode::UntilDrained => std::future::pending().await,
        }
    };
    let work = async {
        match (way, setup.source.delivery) {
            (Way::Polling, _) => polling::work(setup, &stop).await,
            (Way::Cdc, Delivery::AtLeastOnce) => Ok(cdc::work(setup, &stop).await),
            (Way::Cdc, Delivery::ExactlyOnce) => {
                let why = "exactly-once delivery requires polling, but the outbox is in CDC mode: run `brew \
                     outbox mode polling`";
                tracing::error!(source = setup.source.name, "{why}");
                setup.health.not_ready(part(&setup.source.name), why);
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
    tracing::info!(source = setup.source.name, from = way.as_str(), "switching publish mode");
    Ok((work.await?, false))
}

/// Returns when another way than `way` is wanted, or a stream has shards that are polled: its keeper may have died in
/// the middle of a change. A database that is away says nothing.
async fn other_than(setup: &Setup, way: Way, told: &mut bool) {
    let session = setup.options.direct_session(&setup.source);
    let (mut client, mut said) = (None, String::new());
    loop {
        // Takes as long as the longest transaction in the server, while the work goes on.
        if let Err(error) = tell_mode(setup, told).await {
            let error = TurnError::from(error);
            tell::failed(&setup.source.name, &error);
            let now = telemetry::chain(&error);
            if now != said {
                tracing::error!(source = setup.source.name, error = now, "failed to set publish mode");
                said = now;
            }
        }
        tokio::time::sleep(FOLLOW).await;
        let asked = match client.take() {
            Some(client) => Ok(client),
            None => outbox::connect(&session).await,
        };
        let Ok(connected) = asked else { continue };
        let asked = async {
            let left = way == Way::Polling && outbox::streams(&connected).await?;
            Ok::<_, outbox::Error>(left || outbox::way(&connected).await?.0 != way)
        };
        match asked.await {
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

pub(crate) fn part(source: &str) -> String {
    format!("relay of {source}")
}

pub(crate) fn pauses() -> impl Iterator<Item = Duration> + Send {
    ExponentialBuilder::default()
        .with_min_delay(Duration::from_millis(50))
        .with_max_delay(Duration::from_secs(5))
        .with_jitter()
        .without_max_times()
        .build()
}

/// Counts a turn that did not go well, and tells of it. Returns how long to wait for the next. `keeps`: what another
/// replica could have.
pub(crate) fn failed(
    (source, health, keeps): (&str, &Health, bool),
    error: &TurnError,
    report: &mut Report,
    waits: &mut impl Iterator<Item = Duration>,
) -> Duration {
    report.failed_turns += 1;
    if let TurnError::Send { acknowledged, .. } = error {
        report.published += acknowledged;
    }
    let least = if keeps && matches!(error, TurnError::Kafka(_)) { LET_GO } else { Duration::ZERO };
    let wait = waits.next().unwrap_or_default().max(least);
    tell::failed(source, error);
    say(source, error, wait);
    health.not_ready(part(source), error.to_string());
    wait
}

fn say(source: &str, error: &TurnError, wait: Duration) {
    tracing::warn!(source, error = telemetry::chain(error), ?wait, "relay iteration failed; retrying");
}
