//! The state file, which describes a profile (a named set of servers) so that later `brewctl` commands can find the
//! servers. Do not rename its fields or variants, because released versions write and read files with these names.
//!
//! A `Given` server is external: an environment variable names it, and `brewctl` neither starts nor stops it.

use std::path::PathBuf;

use anyhow::Context;
use messaging::KafkaOptions;
use operations::shop::{DATABASES, Servers};
use serde::{Deserialize, Serialize};

use super::process::Process;
use crate::profile::{Profile, kafka_options};

/// The environment variable that holds the URL of the OpenTelemetry span collector.
pub(super) const OTLP: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// A profile's servers, and how each was started.
#[derive(Default, Serialize, Deserialize)]
pub struct State {
    pub(crate) postgres: Option<Postgres>,
    pub(crate) kafka: Option<Kafka>,
    #[serde(default)]
    pub(crate) jaeger: Option<Jaeger>,
    /// The id in the data of the broker of `brewctl dev`. Version 1.6.0 did not store it.
    #[serde(default)]
    pub(crate) cluster_id: Option<String>,
    /// Whether `DATABASE_URL` and `KAFKA_BROKERS` have replaced the state file's addresses.
    #[serde(skip)]
    pub from_environment: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Postgres {
    pub(crate) url: String,
    /// A description for the user: the kind of server, and why it was chosen.
    pub(crate) what: String,
    pub(crate) how: PostgresKind,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum PostgresKind {
    Given,
    Compose,
    System { data: PathBuf, bin: PathBuf, server: Process },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Kafka {
    pub(crate) brokers: String,
    pub(crate) what: String,
    pub(crate) how: KafkaKind,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum KafkaKind {
    Given,
    Compose,
    Process(Process),
}

#[derive(Serialize, Deserialize)]
pub struct Jaeger {
    /// The URL of the UI and the query API.
    pub url: String,
    /// The endpoint that accepts spans, by OTLP over gRPC.
    pub(crate) otlp: String,
    pub(crate) what: String,
    pub(crate) how: JaegerKind,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum JaegerKind {
    Given,
    Compose,
}

impl Jaeger {
    /// The environment variables for programs that export or query spans.
    pub fn variables(&self) -> [(&'static str, String); 2] {
        [(OTLP, self.otlp.clone()), ("JAEGER_URL", self.url.clone())]
    }
}

impl State {
    pub(crate) fn load(profile: &Profile) -> anyhow::Result<Option<Self>> {
        let file = profile.folder().join("state.json");
        if !file.exists() {
            return Ok(None);
        }
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&file)?)?);
        read().map(Some).with_context(|| format!("failed to read {}", file.display()))
    }

    /// Like [`Self::found`], but fails if there are no servers.
    pub fn running(profile: &Profile) -> anyhow::Result<Self> {
        Self::found(profile)?.context(
            "Postgres and Kafka are not running; run `make up`, or set DATABASE_URL and KAFKA_BROKERS",
        )
    }

    /// Returns the servers at `DATABASE_URL` and `KAFKA_BROKERS` if both are set, and otherwise the servers in the
    /// state file. The variables take precedence, because the state file may be left over from an earlier experiment.
    pub fn found(profile: &Profile) -> anyhow::Result<Option<Self>> {
        let here = Self::load(profile)?;
        let Some(given) = Self::given() else { return Ok(here) };
        Ok(Some(Self { jaeger: here.and_then(|here| here.jaeger), ..given }))
    }

    fn given() -> Option<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let (url, brokers) = (variable("DATABASE_URL")?, variable("KAFKA_BROKERS")?);
        let what = |name| format!("given by {name}");
        Some(Self {
            postgres: Some(Postgres { url, what: what("DATABASE_URL"), how: PostgresKind::Given }),
            kafka: Some(Kafka { brokers, what: what("KAFKA_BROKERS"), how: KafkaKind::Given }),
            jaeger: None,
            cluster_id: None,
            from_environment: true,
        })
    }

    pub(crate) fn save(&self, profile: &Profile) -> anyhow::Result<()> {
        let folder = profile.folder();
        std::fs::create_dir_all(&folder)?;
        // Replace the file by renaming a new one over it, so that a crash leaves either the old state or the new one.
        let (new, file) = (folder.join("state.json.new"), folder.join("state.json"));
        std::fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        std::fs::rename(&new, &file).with_context(|| format!("failed to write {}", file.display()))
    }

    pub fn postgres_url(&self) -> anyhow::Result<&str> {
        Ok(&self.postgres.as_ref().context("Postgres is not running; run `make up`")?.url)
    }

    /// Returns the addresses of the shop's databases and of Kafka. If they come from environment variables,
    /// `BREW_<DATABASE>_DATABASE_URL` can override the URL of a single database.
    pub fn servers(&self) -> anyhow::Result<Servers> {
        let variable = |database: &'static str| {
            Some((database, std::env::var(format!("BREW_{}_DATABASE_URL", database.to_uppercase())).ok()?))
        };
        Ok(Servers {
            postgres: self.postgres_url()?.to_owned(),
            overrides: DATABASES.into_iter().filter(|_| self.from_environment).filter_map(variable).collect(),
            kafka: self.kafka_options()?,
        })
    }

    pub fn database_url(&self, database: &str) -> anyhow::Result<String> {
        Ok(operations::database_url(self.postgres_url()?, database)?)
    }

    pub fn kafka_options(&self) -> anyhow::Result<KafkaOptions> {
        kafka_options(self.brokers()?)
    }

    /// Connects to one of the shop's databases.
    pub async fn open(&self, database: &str) -> anyhow::Result<tokio_postgres::Client> {
        Ok(self.servers()?.open(database).await?)
    }

    pub fn brokers(&self) -> anyhow::Result<&str> {
        Ok(&self.kafka.as_ref().context("Kafka is not running; run `make up`")?.brokers)
    }

    pub fn jaeger(&self) -> anyhow::Result<&Jaeger> {
        self.jaeger.as_ref().context("Jaeger is not running; run `brewctl local up --jaeger`")
    }

    /// Returns false if Postgres or Kafka is an external server, whose address comes from an environment variable.
    pub fn is_local(&self) -> bool {
        !matches!(self.postgres, Some(Postgres { how: PostgresKind::Given, .. }))
            && !matches!(self.kafka, Some(Kafka { how: KafkaKind::Given, .. }))
    }

    /// Whether any server runs in Docker.
    pub(crate) fn in_docker(&self) -> bool {
        self.postgres.as_ref().is_some_and(|postgres| matches!(postgres.how, PostgresKind::Compose))
            || self.kafka.as_ref().is_some_and(|kafka| matches!(kafka.how, KafkaKind::Compose))
            || self.jaeger.as_ref().is_some_and(|jaeger| matches!(jaeger.how, JaegerKind::Compose))
    }

    /// The postmaster process, unless Postgres is external or runs in Docker.
    pub fn postgres_process(&self) -> Option<&Process> {
        match &self.postgres.as_ref()?.how {
            PostgresKind::System { server, .. } => Some(server),
            PostgresKind::Given | PostgresKind::Compose => None,
        }
    }

    /// The broker process, unless Kafka is external or runs in Docker.
    pub(crate) fn kafka_process(&self) -> Option<&Process> {
        match &self.kafka.as_ref()?.how {
            KafkaKind::Process(process) => Some(process),
            KafkaKind::Given | KafkaKind::Compose => None,
        }
    }

    pub fn postgres_pid(&self) -> Option<i32> {
        Some(self.postgres_process()?.pid)
    }

    pub fn kafka_pid(&self) -> Option<i32> {
        Some(self.kafka_process()?.pid)
    }

    /// Returns one line per server, for the user.
    pub fn describe(&self) -> Vec<String> {
        self.describe_with(|server, address, what| format!("{server:<9} {address:<40} {what}"))
    }

    /// Uses two lines per server, which fit a narrower terminal.
    pub fn describe_narrowly(&self) -> Vec<String> {
        self.describe_with(|server, address, what| format!("{server:<9} {address}\n{:<9} {what}", ""))
    }

    fn describe_with(&self, layout: fn(&str, &str, &str) -> String) -> Vec<String> {
        let status =
            |process: Option<&Process>| if process.is_none_or(Process::alive) { "" } else { " [stopped]" };

        let mut servers = Vec::new();
        if let Some(Postgres { url, what, .. }) = &self.postgres {
            servers.push(layout("postgres", &without_password(url), what) + status(self.postgres_process()));
        }
        if let Some(Kafka { brokers, what, .. }) = &self.kafka {
            servers.push(layout("kafka", brokers, what) + status(self.kafka_process()));
        }
        if let Some(Jaeger { url, what, .. }) = &self.jaeger {
            servers.push(layout("jaeger", url, what));
        }
        servers
    }
}

/// Returns `url` with only its scheme, host, port and database, so that it is safe to print. The user info and the
/// query string are dropped, because either can contain a password.
fn without_password(url: &str) -> String {
    match reqwest::Url::parse(url) {
        Ok(url) if url.has_authority() && !url.path().contains('@') => {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            format!("{}://{}{port}{}", url.scheme(), url.host_str().unwrap_or_default(), url.path())
        }
        _ => "(connection string)".to_owned(),
    }
}
