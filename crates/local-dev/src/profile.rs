//! Finds the addresses of the shop's Postgres and Kafka, either in environment variables or in the state file that
//! `brewctl local up` writes.

use std::path::PathBuf;

use anyhow::Context;
use messaging::KafkaOptions;
use operations::shop::{DATABASES, Servers};
use serde::de::DeserializeOwned;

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

    /// Reads the profile's `state.json`, in which `brewctl local up` stores the servers' addresses. Returns `None` if
    /// the profile has not been started.
    pub fn read_state<T: DeserializeOwned>(&self) -> anyhow::Result<Option<T>> {
        let file = self.folder().join("state.json");
        if !file.exists() {
            return Ok(None);
        }
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&file)?)?);
        read().map(Some).with_context(|| format!("failed to read {}", file.display()))
    }
}

/// The folder that holds all profiles.
pub fn state_root() -> PathBuf {
    std::env::var_os("BREW_STATE").map_or_else(|| PathBuf::from(".brew"), PathBuf::from)
}

/// The addresses of the shop's servers. A field is `None` if that server has not been started.
pub struct Addresses {
    pub postgres: Option<String>,
    pub brokers: Option<String>,
    pub from_environment: bool,
}

impl Addresses {
    /// The error message for a command that finds no servers.
    pub const NOT_RUNNING: &str =
        "Postgres and Kafka are not running; run `make up`, or set DATABASE_URL and KAFKA_BROKERS";

    /// Reads `DATABASE_URL` and `KAFKA_BROKERS`, if both are set.
    pub fn from_environment() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let (postgres, brokers) = (variable("DATABASE_URL")?, variable("KAFKA_BROKERS")?);
        Some(Self { postgres: Some(postgres), brokers: Some(brokers), from_environment: true })
    }

    /// Reads the addresses from the environment variables, or else from the profile's state file. The variables take
    /// precedence, because the file may be stale.
    pub fn find(profile: &Profile) -> anyhow::Result<Option<Self>> {
        let local = profile.read_state::<serde_json::Value>()?.map(|state| Self {
            postgres: state["postgres"]["url"].as_str().map(str::to_owned),
            brokers: state["kafka"]["brokers"].as_str().map(str::to_owned),
            from_environment: false,
        });
        Ok(Self::from_environment().or(local))
    }

    /// Converts the addresses to connection settings, and fails if Postgres or Kafka has not been started. If the
    /// addresses come from the environment, `BREW_<DATABASE>_DATABASE_URL` overrides the URL of one database.
    pub fn into_servers(self) -> anyhow::Result<Servers> {
        let variable = |database: &'static str| {
            Some((database, std::env::var(format!("BREW_{}_DATABASE_URL", database.to_uppercase())).ok()?))
        };
        Ok(Servers {
            postgres: self.postgres.context("Postgres is not running; run `make up`")?,
            overrides: DATABASES.into_iter().filter(|_| self.from_environment).filter_map(variable).collect(),
            kafka: kafka_options(&self.brokers.context("Kafka is not running; run `make up`")?)?,
        })
    }
}

/// Returns the connection settings for the shop's Postgres and Kafka. Fails if either address is unknown.
pub fn shop_servers(profile: &Profile) -> anyhow::Result<Servers> {
    Addresses::find(profile)?.context(Addresses::NOT_RUNNING)?.into_servers()
}

/// Returns the Kafka options for `brokers`, with the credentials from the `BREW__KAFKA__CLIENT__` variables.
pub fn kafka_options(brokers: &str) -> anyhow::Result<KafkaOptions> {
    let login = settings::variables(settings::environment()?)?.into_iter().filter_map(|(name, value)| {
        Some((name.strip_prefix("BREW__KAFKA__CLIENT__")?.to_lowercase(), value.into()))
    });
    Ok(KafkaOptions { client: login.collect(), ..KafkaOptions::new(brokers) })
}
