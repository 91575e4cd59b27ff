//! The default command: runs a relay for each source, under one supervisor.

use std::{sync::Arc, time::Duration};

use messaging::KafkaOptions;
use relay::{Mode, Observer, Published, Setup};
use runtime::{Health, Supervisor, return_freed_memory, serve_admin};
use tokio_util::sync::CancellationToken;

use crate::{
    connector::handover,
    error::Error,
    output::print_line,
    settings::{IGNORED_BROKERS_FIX, Settings, SourceSettings},
};

/// The name of the readiness check that passes once a Kafka broker has responded. It is separate from the readiness
/// checks of the sources.
const BROKER_CHECK: &str = "broker";
const BROKER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Publishing options that come from the command line instead of the settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Stop when no source has pending rows.
    pub exit_when_drained: bool,
    /// Print a line for each record that Kafka has acknowledged. The line starts with `PUB`, and has the record's
    /// outbox id, aggregate, topic, partition and offset.
    pub print_records: bool,
}

/// Publishes every source until `shutdown` is cancelled. With `options.exit_when_drained`, it also returns once no
/// source has pending rows. The settings are checked before any connection is opened.
pub async fn run(settings: Settings, options: Options, shutdown: CancellationToken) -> Result<(), Error> {
    settings.validate()?;
    if let Some(warning) = settings.ignored_brokers() {
        tracing::warn!("{warning}; {IGNORED_BROKERS_FIX}");
    }
    handover::check_start(&settings).await?;

    let health = Health::default();
    let mut tasks = Supervisor::new(shutdown.clone());
    let relays = shutdown.child_token();
    let mode = if options.exit_when_drained { Mode::UntilDrained } else { Mode::Forever };
    let observer = options.print_records.then(|| Arc::new(print_record) as Observer);
    let setup = |(name, source): (&String, &SourceSettings)| {
        let mut setup = Setup::new(source.relay_source(name), settings.kafka.clone());
        setup.options = settings.relay.clone();
        setup.upkeep = settings.upkeep.clone();
        setup.mode = mode;
        setup.health = health.clone();
        setup.observer = observer.clone();
        if let Some(connector) = settings.connectors.get(name) {
            setup.kafka = connector.kafka(&settings.kafka);
            setup.connector = Some(Arc::new(connector.for_relay()));
        }
        setup
    };
    let running = relay::run(settings.sources.iter().map(setup).collect(), relays.clone());
    if mode == Mode::Forever {
        health.not_ready(BROKER_CHECK, "not checked yet");
        let timeout = settings.relay.connect_timeout();
        tasks.spawn("broker", await_broker(settings.kafka.clone(), timeout, health.clone(), relays.clone()));
    }
    tasks.spawn("admin", serve_admin(settings.admin.address, health, relays.clone()));
    tasks.spawn("memory", return_freed_memory(relays.clone()));
    tasks.spawn("relays", async move {
        let published = running.await?.published;
        tracing::info!(published, "relays stopped");
        // All relays have stopped, so stop the other tasks too.
        relays.cancel();
        Ok::<(), relay::Error>(())
    });
    Ok(tasks.run(Duration::from_millis(settings.drain_grace_ms)).await?)
}

/// Keeps the process unready until a broker has responded once.
///
/// An idle publisher would not otherwise notice that Kafka is unreachable. It would report itself ready, so a rolling
/// update with a wrong broker address would replace every working replica.
async fn await_broker(
    kafka: KafkaOptions,
    timeout: Duration,
    health: Health,
    shutdown: CancellationToken,
) -> Result<(), relay::Error> {
    while let Err(error) = messaging::admin::cluster_id(&kafka, timeout).await {
        health.not_ready(BROKER_CHECK, error.to_string());
        tokio::select! {
            () = tokio::time::sleep(BROKER_RETRY_INTERVAL) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
    health.ready(BROKER_CHECK);
    Ok(())
}

fn print_record(record: &Published<'_>) {
    print_line(format_args!(
        "PUB outbox_id={} aggregate={} topic={} partition={} offset={}",
        record.outbox_id, record.aggregate_id, record.topic, record.ack.partition, record.ack.offset
    ));
}
