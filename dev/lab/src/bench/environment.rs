//! The Postgres and Kafka servers of a benchmark run. The run either starts its own servers, or finds existing ones
//! through environment variables. A run touches only the databases and topics that it has created.

use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use events::topic;
use local_dev::{
    local::{self, State},
    profile::Profile,
};
use messaging::{
    KafkaOptions,
    admin::{self, TopicSpec},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Serialize;
use telemetry::output::note;
use tokio_postgres::Client;
use uuid::Uuid;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit for reading a whole topic to check its records. It must allow for a large `--backlog`, such as ten
/// million events.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(1800);

const RETENTION_MS: i64 = 24 * 3600 * 1000;

/// Identifies one measured scenario of a benchmark run, such as draining a backlog in CDC mode. Each such part has its
/// own database and topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Part {
    Drain,
    Cdc,
    ExactlyOnce,
    FetchAndMark,
    Produce,
    Unmeasured,
    Notified,
    Unnotified,
    Consumer,
    PlaceOrder,
    Inbox,
    Bridge,
    Backlog,
    Replicas,
    Untraced,
    Traced,
    TracedTenth,
    Append,
    Tenants,
    Console,
    BesidePeers,
    GoPoller,
    Debezium,
    Connector,
    ReplicaWalBrew,
    ReplicaWalPoller,
    ReplicaWalAppend,
}

impl Part {
    /// Whether this scenario's relay reads a plain six-column outbox instead of Brew's.
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Self::GoPoller | Self::Debezium | Self::Connector | Self::ReplicaWalPoller)
    }

    /// Whether this scenario is part of a comparison between relays. The events of such a scenario have no event type
    /// and no headers.
    pub(crate) fn is_comparison(self) -> bool {
        self.is_peer() || matches!(self, Self::BesidePeers | Self::ReplicaWalBrew)
    }

    /// Returns the scenario's name in snake case, such as `exactly_once`.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// The description of the machine and the servers that appears in the benchmark report.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Setup {
    /// The number of cores and the CPU model.
    machine: String,
    /// The build profile, `release` or `debug`. The results of a debug build are not meaningful.
    build: &'static str,
    /// One line per server, with its address and how it was started.
    servers: Vec<String>,
    /// The Postgres settings that affect the results.
    postgres: Vec<(String, String)>,
}

impl Setup {
    pub(crate) fn lines(&self) -> Vec<String> {
        let settings: Vec<String> =
            self.postgres.iter().map(|(name, value)| format!("{name} {value}")).collect();
        let mut lines = vec![format!("machine   {}, {} build", self.machine, self.build)];
        lines.extend(self.servers.iter().cloned());
        lines.push(format!("settings  {}", settings.join(", ")));
        lines
    }
}

pub(crate) struct Environment {
    profile: Profile,
    pub(super) state: State,
    /// A random id in the names of this run's databases and topics.
    run: String,
}

impl Environment {
    /// Starts Postgres and Kafka, unless `DATABASE_URL` or `KAFKA_BROKERS` names an existing server to use instead.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let profile = Profile { measured: true, ..Profile::named("bench") };
        // Remove any servers that an interrupted run has left behind.
        local::discard(&profile).await?;
        let state = local::up(&profile).await?;
        let mut run = Uuid::new_v4().simple().to_string();
        run.truncate(8);
        Ok(Self { profile, state, run })
    }

    /// Stops the servers that this run started. On servers that it did not start, it deletes only the databases and
    /// topics that it created.
    pub(crate) async fn clean_up(self) -> anyhow::Result<()> {
        if self.state.postgres_pid().is_none() {
            self.drop_databases().await?;
        } else if let Err(error) = self.resume_walsenders().await {
            note(format_args!("failed to resume the walsenders: {error:#}"));
        }
        if self.state.kafka_pid().is_none() {
            let mut topics: Vec<String> =
                Part::value_variants().iter().map(|&part| self.name(part, '.')).collect();
            topics.push(topic::progress(&self.outbox(Part::ExactlyOnce)));
            let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
            admin::delete(&self.kafka()?, &topics, TIMEOUT).await?;
        }
        local::discard(&self.profile).await
    }

    /// An interrupted drain leaves its walsender suspended, and that process would outlive Postgres.
    async fn resume_walsenders(&self) -> anyhow::Result<()> {
        let admin = operations::connect(self.state.postgres_url()?).await?;
        for row in admin.query("select pid from pg_stat_replication", &[]).await? {
            let _may_have_ended = kill(Pid::from_raw(row.try_get(0)?), Signal::SIGCONT);
        }
        Ok(())
    }

    /// Prints the `name` of the next benchmark, and drops the databases of the earlier benchmarks. If those databases
    /// were kept, they would fill the disk, mostly because their replication slots retain WAL.
    pub(crate) async fn begin(&self, name: &str) -> anyhow::Result<()> {
        note(format_args!("{name} ..."));
        self.drop_databases().await
    }

    async fn drop_databases(&self) -> anyhow::Result<()> {
        let admin = operations::connect(self.state.postgres_url()?).await?;
        for &part in Part::value_variants() {
            admin
                .batch_execute(&format!("drop database if exists {} with (force)", self.name(part, '_')))
                .await?;
        }
        Ok(())
    }

    /// Restarts Postgres with its default `wal_level`, which is `replica`. This is possible only if this run started
    /// Postgres as a local process. Otherwise, does nothing and returns false.
    pub(crate) async fn use_replica_wal_level(&mut self) -> anyhow::Result<bool> {
        let Some(server) = self.state.postgres_process() else { return Ok(false) };
        let admin = operations::connect(self.state.postgres_url()?).await?;
        // Dropping the databases also drops their logical replication slots. Postgres would refuse to start at this
        // `wal_level` if such a slot existed.
        self.drop_databases().await?;
        admin.batch_execute("alter system set wal_level = replica").await?;
        admin.batch_execute("checkpoint").await?;
        server.stop(Signal::SIGINT).await?;
        self.state = local::up(&self.profile).await?;
        let admin = operations::connect(self.state.postgres_url()?).await?;
        let level: String = admin.query_one("show wal_level", &[]).await?.try_get(0)?;
        anyhow::ensure!(level == "replica", "Postgres restarted with wal_level {level}");
        Ok(true)
    }

    fn name(&self, part: Part, separator: char) -> String {
        format!("bench{separator}{}{separator}{}", self.run, part.name())
    }

    pub(crate) fn kafka(&self) -> anyhow::Result<KafkaOptions> {
        self.state.kafka_options()
    }

    pub(crate) fn url(&self, part: Part) -> anyhow::Result<String> {
        self.state.database_url(&self.name(part, '_'))
    }

    pub(crate) async fn connect(&self, part: Part) -> anyhow::Result<Client> {
        Ok(operations::connect(&self.url(part)?).await?)
    }

    pub(crate) async fn create_database(&self, part: Part) -> anyhow::Result<Client> {
        let admin = operations::connect(self.state.postgres_url()?).await?;
        admin.batch_execute(&format!("create database {}", self.name(part, '_'))).await?;
        let client = self.connect(part).await?;
        // Ignore an error, because `pg_walinspect` is optional. Without it, the report does not show how much of the
        // WAL is full-page images.
        let _extra = client.batch_execute("create extension if not exists pg_walinspect").await;
        Ok(client)
    }

    /// Returns the outbox's name. With exactly-once delivery, the Kafka transactional ids also contain it.
    pub(crate) fn outbox(&self, part: Part) -> String {
        self.name(part, '-').replace('_', "-")
    }

    /// Returns the topic's name.
    pub(crate) async fn create_topic(&self, part: Part) -> anyhow::Result<String> {
        let (kafka, name) = (self.kafka()?, self.name(part, '.'));
        let spec = TopicSpec {
            name: name.clone(),
            partitions: kafka.partitions,
            replication: 1,
            min_in_sync: 1,
            retention_ms: RETENTION_MS,
            extra_bytes: 0,
            compacted: false,
        };
        let mut specs = vec![spec.clone()];
        if part == Part::ExactlyOnce {
            let (name, partitions) = (topic::progress(&self.outbox(part)), topic::PROGRESS_PARTITIONS);
            specs.push(TopicSpec { name, partitions, compacted: true, ..spec });
        }
        admin::create(&kafka, &specs, TIMEOUT).await.context(
            "failed to create a topic (the benchmark needs Apache Kafka, not the embedded broker)",
        )?;
        Ok(name)
    }

    pub(crate) async fn describe(&self) -> anyhow::Result<Setup> {
        let client = operations::connect(self.state.postgres_url()?).await?;
        let sql = "
            select name, current_setting(name) as value from pg_settings
             where name in ('server_version', 'shared_buffers', 'max_wal_size', 'wal_level', 'wal_compression',
                            'full_page_writes', 'fsync', 'synchronous_commit')
             order by name";
        let rows = client.query(sql, &[]).await?;
        let processor = crate::resources::cpu_model()?;
        let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
        Ok(Setup {
            machine: format!("{cores} cores, {processor}"),
            build: if cfg!(debug_assertions) { "debug" } else { "release" },
            servers: self.state.describe(),
            postgres: rows.iter().map(|row| (row.get("name"), row.get("value"))).collect(),
        })
    }
}
