//! What runs, remembered between two commands.

use std::path::PathBuf;

use anyhow::Context;
use cli_common::profile::{Addresses, Profile};
use operations::shop::Servers;
use serde::{Deserialize, Serialize};

use super::process::Process;

/// The environment's name for where spans go.
pub(super) const OTLP: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

const GIVEN: &str = "not ours";
const IN_DOCKER: &str = "in Docker";

/// What was started, or given, and how.
#[derive(Default, Serialize, Deserialize)]
pub struct State {
    pub(crate) postgres: Option<Postgres>,
    pub(crate) kafka: Option<Kafka>,
    #[serde(default)]
    pub(crate) jaeger: Option<Jaeger>,
    #[serde(skip)]
    pub(crate) from_environment: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Postgres {
    pub(crate) url: String,
    /// For a person: what it is, and why.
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
pub(crate) struct Jaeger {
    /// Of its web page and query API.
    pub(crate) url: String,
    /// Where it takes spans, by OTLP over gRPC.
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
    /// The environment of who sends spans and of who looks for them.
    pub(crate) fn variables(&self) -> [(&'static str, String); 2] {
        [(OTLP, self.otlp.clone()), ("JAEGER_URL", self.url.clone())]
    }
}

impl State {
    pub(crate) fn load(profile: &Profile) -> anyhow::Result<Option<Self>> {
        profile.read_state()
    }

    /// What runs, for verbs that need it.
    pub fn running(profile: &Profile) -> anyhow::Result<Self> {
        Self::found(profile)?.context(Addresses::NOT_RUNNING)
    }

    /// What the environment names, else what runs here: who names a system means that one, whatever was tried in this
    /// folder before.
    pub fn found(profile: &Profile) -> anyhow::Result<Option<Self>> {
        let here = Self::load(profile)?;
        let Some(given) = Self::given() else { return Ok(here) };
        Ok(Some(Self { jaeger: here.and_then(|here| here.jaeger), ..given }))
    }

    fn given() -> Option<Self> {
        let Addresses { postgres, brokers, .. } = Addresses::from_environment()?;
        let (url, brokers) = postgres.zip(brokers)?;
        let what = |name| format!("given by {name}");
        Some(Self {
            postgres: Some(Postgres { url, what: what("DATABASE_URL"), how: PostgresKind::Given }),
            kafka: Some(Kafka { brokers, what: what("KAFKA_BROKERS"), how: KafkaKind::Given }),
            jaeger: None,
            from_environment: true,
        })
    }

    pub(crate) fn save(&self, profile: &Profile) -> anyhow::Result<()> {
        let folder = profile.folder();
        std::fs::create_dir_all(&folder)?;
        // Renamed into place, so that a crash leaves the old state or the new one.
        let (new, file) = (folder.join("state.json.new"), folder.join("state.json"));
        std::fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        std::fs::rename(&new, &file).with_context(|| format!("failed to write {}", file.display()))
    }

    pub(crate) fn postgres_url(&self) -> anyhow::Result<&str> {
        Ok(&self.postgres.as_ref().context("Postgres is not running; run `make up`")?.url)
    }

    /// The shop's servers. If they come from the environment, `BREW_<DATABASE>_DATABASE_URL` can place a database
    /// elsewhere.
    pub fn servers(&self) -> anyhow::Result<Servers> {
        let (postgres, brokers) = (Some(self.postgres_url()?.to_owned()), Some(self.brokers()?.to_owned()));
        Addresses { postgres, brokers, from_environment: self.from_environment }.into_servers()
    }

    /// Connects to one of the shop's databases.
    pub(crate) async fn open(&self, database: &str) -> anyhow::Result<tokio_postgres::Client> {
        Ok(self.servers()?.open(database).await?)
    }

    pub fn brokers(&self) -> anyhow::Result<&str> {
        Ok(&self.kafka.as_ref().context("Kafka is not running; run `make up`")?.brokers)
    }

    pub(crate) fn jaeger(&self) -> anyhow::Result<&Jaeger> {
        self.jaeger.as_ref().context("Jaeger is not running; run `brewctl local up --jaeger`")
    }

    /// Whether `brew` has started both Postgres and Kafka.
    pub(crate) fn is_local(&self) -> bool {
        self.postgres_pid() != Err(GIVEN) && self.kafka_pid() != Err(GIVEN)
    }

    /// Whether anything is in Docker.
    pub(crate) fn in_docker(&self) -> bool {
        self.postgres.as_ref().is_some_and(|postgres| matches!(postgres.how, PostgresKind::Compose))
            || self.kafka.as_ref().is_some_and(|kafka| matches!(kafka.how, KafkaKind::Compose))
            || self.jaeger.as_ref().is_some_and(|jaeger| matches!(jaeger.how, JaegerKind::Compose))
    }

    pub(crate) fn postgres_runs(&self) -> bool {
        self.postgres.as_ref().is_some_and(|postgres| match &postgres.how {
            PostgresKind::System { server, .. } => server.alive(),
            // What others look after is looked at again each time.
            PostgresKind::Given | PostgresKind::Compose => false,
        })
    }

    pub(crate) fn kafka_runs(&self) -> bool {
        self.kafka.as_ref().is_some_and(|kafka| match &kafka.how {
            KafkaKind::Process(process) => process.alive(),
            KafkaKind::Given | KafkaKind::Compose => false,
        })
    }

    /// The id of Postgres' first process; why it is not known, if it is not.
    pub(crate) fn postgres_pid(&self) -> Result<i32, &'static str> {
        match self.postgres.as_ref().map(|postgres| &postgres.how) {
            Some(PostgresKind::System { server, .. }) => Ok(server.pid),
            Some(PostgresKind::Compose) => Err(IN_DOCKER),
            Some(PostgresKind::Given) => Err(GIVEN),
            None => Err("not there"),
        }
    }

    /// The id of Kafka's process; why it is not known, if it is not.
    pub(crate) fn kafka_pid(&self) -> Result<i32, &'static str> {
        match self.kafka.as_ref().map(|kafka| &kafka.how) {
            Some(KafkaKind::Process(process)) => Ok(process.pid),
            Some(KafkaKind::Compose) => Err(IN_DOCKER),
            Some(KafkaKind::Given) => Err(GIVEN),
            None => Err("not there"),
        }
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        let postgres = self.postgres.as_ref().map(|postgres| {
            let alive = match &postgres.how {
                PostgresKind::System { server, .. } => server.alive(),
                PostgresKind::Given | PostgresKind::Compose => true,
            };
            describe("postgres", without_password(&postgres.url), &postgres.what, alive)
        });
        let kafka = self.kafka.as_ref().map(|kafka| {
            let alive = match &kafka.how {
                KafkaKind::Process(process) => process.alive(),
                KafkaKind::Given | KafkaKind::Compose => true,
            };
            describe("kafka", kafka.brokers.clone(), &kafka.what, alive)
        });
        let jaeger =
            self.jaeger.as_ref().map(|jaeger| describe("jaeger", jaeger.url.clone(), &jaeger.what, true));
        postgres.into_iter().chain(kafka).chain(jaeger).collect()
    }
}

fn describe(part: &str, place: String, what: &str, alive: bool) -> String {
    let stopped = if alive { "" } else { " [stopped]" };
    format!("{part:<9} {place:<40} {what}{stopped}")
}

/// The server and database of `url`. Both the user part and the query can contain a password.
fn without_password(url: &str) -> String {
    match reqwest::Url::parse(url) {
        Ok(url) if url.has_authority() && !url.path().contains('@') => {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            format!("{}://{}{port}{}", url.scheme(), url.host_str().unwrap_or_default(), url.path())
        }
        _ => "(connection string)".to_owned(),
    }
}
