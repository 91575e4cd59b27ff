//! Runs relays inside the test process.

use messaging::KafkaOptions;
use relay::{Mode, Options, Report, Setup, Source};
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

/// Returns the setup of a relay for the outbox at `url`. The relay does not maintain the partitions.
#[must_use]
pub fn relay_setup(url: &str, kafka: &KafkaOptions, options: Options, mode: Mode) -> Setup {
    let mut setup = Setup::new(Source::new("test", url), kafka.clone());
    setup.options = options;
    setup.mode = mode;
    setup.upkeep.enabled = false;
    setup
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
    let run = relay::run(vec![setup], shutdown.clone());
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
    outbox::cdc::setup_stream(&client).await.unwrap();
    set_mode(&mut client, outbox::cdc::Mode::Cdc).await;
}

/// Sets the outbox's publish mode.
///
/// # Panics
/// Panics if Postgres returns an error.
pub async fn set_mode(client: &mut tokio_postgres::Client, mode: outbox::cdc::Mode) {
    let decider = database::Decider { who: "a test", why: "to see what happens" };
    outbox::cdc::set_mode(client, mode, decider).await.unwrap();
}
