//! Runs relays inside the test process.

use std::collections::BTreeMap;

use messaging::KafkaOptions;

use relay::{Mode, Options, Report, Setup, Source, Target, Wake};
use runtime::Health;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Relay options for tests. Batches are small, so that replicas often compete for shards.
#[must_use]
pub fn relay_options() -> Options {
    Options {
        batch_size: 100,
        max_shards: 8,
        gather_ms: 1,
        poll_min_ms: 1,
        poll_max_ms: 10,
        send_deadline_ms: 10_000,
        connect_timeout_ms: 10_000,
        ..Options::default()
    }
}

/// Returns the setup of a relay for the outbox at `url`. The relay has one worker, and does not `LISTEN` for
/// notifications about new rows.
#[must_use]
pub fn relay_setup(url: &str, kafka: &KafkaOptions, options: Options, mode: Mode) -> Setup {
    let source = Source::new("test", url);
    let target = Target { kafka: kafka.clone(), declared: BTreeMap::new() };
    let (health, wake) = (Health::default(), Wake::default());
    Setup { source, target, options, mode, health, observer: None, wake }
}

/// Starts a single-worker relay for the outbox at `url`.
#[must_use]
pub fn start_relay(
    url: &str,
    kafka: &KafkaOptions,
    options: Options,
    mode: Mode,
    shutdown: &CancellationToken,
) -> JoinHandle<Report> {
    let setup = relay_setup(url, kafka, options, mode);
    let run = relay::run(setup, shutdown.clone());
    tokio::spawn(async move { run.await.unwrap() })
}

/// Runs a relay until nothing is pending.
///
/// # Panics
/// Panics if the relay fails.
pub async fn drain(url: &str, kafka: &KafkaOptions) -> Report {
    let shutdown = CancellationToken::new();
    start_relay(url, kafka, relay_options(), Mode::UntilDrained, &shutdown).await.unwrap()
}

/// Sets up CDC for the outbox in `database`, and switches the outbox to that mode.
///
/// # Panics
/// Panics if Postgres returns an error.
pub async fn stream(database: &crate::TestDatabase) {
    let mut client = database.client().await;
    outbox::setup_stream(&client).await.unwrap();
    set_mode(&mut client, outbox::Mode::Cdc).await;
}

/// Sets the outbox's publish mode.
///
/// # Panics
/// Panics if Postgres returns an error.
pub async fn set_mode(client: &mut tokio_postgres::Client, mode: outbox::Mode) {
    let decider = outbox::Decider { who: "a test", why: "to see what happens" };
    outbox::set_mode(client, mode, decider).await.unwrap();
}
