//! The option `--profile`, and the folder in which the local servers keep their state.

use std::path::PathBuf;

use messaging::KafkaOptions;

/// The default of `--profile`.
pub const DEFAULT_PROFILE: &str = "lab";

/// Selects a profile, which is a named local environment with its own Postgres and Kafka. Several profiles can run at
/// the same time.
#[derive(clap::Args, Clone)]
pub struct Profile {
    /// Name of the local environment. Each profile has its own Postgres and Kafka.
    #[arg(long, default_value = DEFAULT_PROFILE)]
    pub profile: String,
    /// Turn off fsync and other durability settings, for tests.
    #[arg(long, hide = true)]
    pub fast: bool,
    /// Also start Jaeger in Docker, or use the one at JAEGER_URL and OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, hide = true)]
    pub jaeger: bool,
    /// Tunes the servers for benchmarks: more memory, full JIT compilation in Kafka, and no scheduled checkpoints.
    #[arg(skip)]
    pub measured: bool,
}

impl Profile {
    /// The profile `name`, with default options.
    pub fn named(name: &str) -> Self {
        Self { profile: name.to_owned(), fast: false, jaeger: false, measured: false }
    }

    /// The folder with this profile's data, logs and state file.
    pub fn folder(&self) -> PathBuf {
        state_root().join(&self.profile)
    }
}

/// The folder that holds all profiles.
pub fn state_root() -> PathBuf {
    std::env::var_os("BREW_STATE").map_or_else(|| PathBuf::from(".brew"), PathBuf::from)
}

/// Returns the Kafka options for `brokers`, with the credentials from the `BREW__KAFKA__CLIENT__` variables.
pub fn kafka_options(brokers: &str) -> anyhow::Result<KafkaOptions> {
    let login = settings::variables(settings::environment()?)?.into_iter().filter_map(|(name, value)| {
        Some((name.strip_prefix("BREW__KAFKA__CLIENT__")?.to_lowercase(), value.into()))
    });
    Ok(KafkaOptions { client: login.collect(), ..KafkaOptions::new(brokers) })
}
