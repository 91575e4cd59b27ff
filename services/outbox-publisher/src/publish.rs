//! Runs a relay for each source, under one supervisor.

use std::{io::Write, sync::Arc, time::Duration};

use relay::{Delivery, Mode, Observer, Published, Setup, Source, Target, Wake, WantedMode};
use runtime::{Health, Supervisor, serve_admin};
use secrecy::ExposeSecret;
use tokio_util::sync::CancellationToken;

use crate::settings::{AllSettings, Settings, SourceSettings};

/// What readiness waits for, beside each outbox.
const BROKER: &str = "broker";
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// What the command line adds to the settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Stop when nothing is pending in any source.
    pub exit_when_drained: bool,
    /// Print a `PUB` line for each record that the broker has.
    pub print_records: bool,
}

/// Why the publisher ended otherwise than it should.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is nothing to do.
    #[error("no outbox to publish: set DATABASE_URL, or sources.<name>.url as in BREW__SOURCES__ORDERS__URL")]
    NoSources,
    /// A source without a database.
    #[error("sources.{0}.url is empty")]
    NoUrl(String),
    /// The relay's settings do not fit together.
    #[error(transparent)]
    Relay(#[from] relay::Error),
    /// A source cannot be both.
    #[error("sources.{0}: delivery = \"exactly-once\" requires polling, so mode cannot be \"cdc\"")]
    ExactlyOnceCdc(String),
    /// The outbox's tables cannot be made.
    #[error(transparent)]
    Migrate(#[from] database::Error),
    /// What CDC needs cannot be made.
    #[error("sources.{0}")]
    Cdc(String, #[source] outbox::Error),
    /// A task failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

/// Publishes every source until `shutdown`, or until all are drained.
///
/// # Errors
/// Settings that make no sense, found before anything is connected; a task that failed.
pub async fn publish(settings: Settings, options: Options, shutdown: CancellationToken) -> Result<(), Error> {
    publish_all(settings.into(), options, shutdown).await
}

/// Like [`publish`], with every setting.
///
/// # Errors
/// As [`publish`].
pub async fn publish_all(
    all: AllSettings,
    options: Options,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let AllSettings { base: settings, topic_partitions } = all;
    check(&settings)?;
    let health = Health::default();
    let mut tasks = Supervisor::new(shutdown.clone());
    let relays = shutdown.child_token();
    let mode = if options.exit_when_drained { Mode::UntilDrained } else { Mode::Forever };
    let target = Target { kafka: settings.kafka.clone(), declared: topic_partitions };
    let observer = options.print_records.then(|| Arc::new(print) as Observer);
    let mut running = Vec::new();
    for (name, source) in &settings.sources {
        let source = of_settings(name, source);
        if mode == Mode::Forever {
            let kept = relay::upkeep(
                source.clone(),
                settings.relay.clone(),
                settings.upkeep.clone(),
                relays.clone(),
            );
            tasks.spawn("upkeep", kept);
        }
        let setup = Setup {
            source,
            target: target.clone(),
            options: settings.relay.clone(),
            mode,
            health: health.clone(),
            observer: observer.clone(),
            wake: Wake::default(),
        };
        running.push(relay::run(setup, relays.clone()));
    }
    if mode == Mode::Forever {
        health.not_ready(BROKER, "not checked yet");
        let timeout = Duration::from_millis(settings.relay.connect_timeout_ms);
        tasks.spawn("broker", until_reached(target, timeout, health.clone(), relays.clone()));
    }
    let admin = relays.clone();
    tasks.spawn("admin", serve_admin(settings.admin.address, health, admin.clone()));
    tasks.spawn("relays", async move {
        let reports = futures::future::try_join_all(running).await?;
        let published: usize = reports.iter().map(|report| report.published).sum();
        tracing::info!(published, "relays stopped");
        // Drained: nothing is left for the admin port to tell.
        admin.cancel();
        Ok::<(), relay::Error>(())
    });
    Ok(tasks.run(Duration::from_millis(settings.drain_grace_ms)).await?)
}

/// Ready when a broker has answered once: a publisher that has nothing to send would not notice that it cannot, and a
/// rollout with a wrong address would go on until nobody can.
async fn until_reached(
    target: Target,
    timeout: Duration,
    health: Health,
    shutdown: CancellationToken,
) -> Result<(), relay::Error> {
    while let Err(error) = target.ask(timeout).await {
        health.not_ready(BROKER, error.to_string());
        tokio::select! {
            () = tokio::time::sleep(ASK_AGAIN) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
    health.ready(BROKER);
    Ok(())
}

pub(crate) fn of_settings(name: &str, source: &SourceSettings) -> Source {
    let plain = Source::new(name, source.url.expose_secret());
    let direct_url = match source.direct_url.expose_secret() {
        "" => plain.url.clone(),
        direct => direct.to_owned(),
    };
    let (listen, prepared, workers) = (source.listen, source.prepared_statements, source.workers);
    let (delivery, mode) = (source.delivery, source.mode);
    Source { direct_url, listen, prepared, workers, delivery, mode, ..plain }
}

pub(crate) fn check(settings: &Settings) -> Result<(), Error> {
    settings.relay.validate()?;
    settings.relay.validate_drain(settings.drain_grace_ms)?;
    settings.upkeep.validate()?;
    if settings.sources.is_empty() {
        return Err(Error::NoSources);
    }
    let both =
        |source: &SourceSettings| source.mode == WantedMode::Cdc && source.delivery == Delivery::ExactlyOnce;
    if let Some((name, _)) = settings.sources.iter().find(|(_, source)| both(source)) {
        return Err(Error::ExactlyOnceCdc(name.clone()));
    }
    match settings.sources.iter().find(|(_, source)| source.url.expose_secret().is_empty()) {
        Some((name, _)) => Err(Error::NoUrl(name.clone())),
        None => Ok(()),
    }
}

fn print(record: &Published<'_>) {
    let mut out = std::io::stdout().lock();
    // A reader that has gone away is no reason to stop publishing.
    let _gone = writeln!(
        out,
        "PUB outbox_id={} aggregate={} topic={} partition={} offset={}",
        record.outbox_id, record.aggregate_id, record.topic, record.ack.partition, record.ack.offset
    );
}
