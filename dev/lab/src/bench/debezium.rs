//! Runs Debezium in a standalone Kafka Connect worker, or Brew's connector mode in its place.

use std::{path::Path, process::Stdio};

use local_dev::local::free_port;
use tokio::process::Command;
use tokio_postgres::Client;

use super::{
    drain::suspension_settings,
    environment::{Environment, Part},
    services::{URL_SETTING, start_publisher},
};
use crate::service_process::ServiceProcess;

const CONVERTERS: &str = "key.converter=org.apache.kafka.connect.storage.StringConverter
                          value.converter=org.apache.kafka.connect.storage.StringConverter";

/// The default poll interval of 500 ms would dominate Debezium's latency.
const TUNING: &str = "
    poll.interval.ms=5
    producer.override.acks=all
    producer.override.enable.idempotence=true
    producer.override.max.in.flight.requests.per.connection=5
    producer.override.compression.type=lz4
    producer.override.linger.ms=5
    producer.override.batch.size=524288";
const CREATE_SLOT: &str = "select pg_create_logical_replication_slot(current_database(), 'pgoutput')";

/// Writes two properties files, named `connector` and `worker`, to `folder`. The argument `connector` holds extra
/// properties. The connector reads the database of the benchmark scenario `part`.
pub(super) async fn configure(
    env: &Environment,
    part: Part,
    folder: &Path,
    connector: &str,
) -> anyhow::Result<()> {
    let url: database::ConnectionString = env.url(part)?.parse()?;
    let [host, port, user, password, name] =
        ["host", "port", "user", "password", "dbname"].map(|name| url.get(name).unwrap_or_default());
    let property = |name| Some(format!("database.{name}={}\n", url.get(name)?));
    let tls: String =
        ["sslmode", "sslrootcert", "sslcert", "sslkey"].into_iter().filter_map(property).collect();
    let connector = format!(
        "name=bench\nconnector.class=io.debezium.connector.postgresql.PostgresConnector\ntopic.prefix=bench
         database.hostname={host}\ndatabase.port={port}\ndatabase.user={user}\ndatabase.password={password}
         database.dbname={name}\nplugin.name=pgoutput\nslot.name={name}\nsnapshot.mode=no_data\n{CONVERTERS}
         transforms=outbox\ntransforms.outbox.type=io.debezium.transforms.outbox.EventRouter
         transforms.outbox.route.topic.replacement=${{routedByValue}}\n{TUNING}\n{tls}{connector}"
    );
    let worker = format!(
        "bootstrap.servers={}\nlisteners=http://127.0.0.1:{}\noffset.storage.file.filename={}
         plugin.discovery=only_scan\n{CONVERTERS}",
        env.kafka()?.brokers,
        free_port()?,
        folder.join("offsets").display(),
    );
    tokio::fs::write(folder.join("connector"), connector).await?;
    Ok(tokio::fs::write(folder.join("worker"), worker).await?)
}

/// Creates the replication slot, so that no event is missed, and starts a worker with the properties files in `folder`.
pub(super) async fn start(client: &Client, jars: &Path, folder: &Path) -> anyhow::Result<ServiceProcess> {
    client.batch_execute(CREATE_SLOT).await?;
    tokio::fs::write(folder.join("offsets"), "").await?;
    // Use the same heap limits and garbage collector as Kafka Connect's start script.
    let mut java = Command::new("java");
    java.args([
        "-Xms256M",
        "-Xmx2G",
        "-XX:+UseG1GC",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        "-cp",
    ])
    .arg(jars.join("*"))
    .arg("org.apache.kafka.connect.cli.ConnectStandalone")
    .args([folder.join("worker"), folder.join("connector")]);
    ServiceProcess::spawn("Kafka Connect", java.stdout(Stdio::null()).kill_on_drop(true))
}

/// Like [`start`], but gives the connector's file to Brew. Brew's outbox is in the schema `spill`.
pub(super) async fn start_brew(
    env: &Environment,
    part: Part,
    client: &Client,
    folder: &Path,
) -> anyhow::Result<ServiceProcess> {
    client.batch_execute(CREATE_SLOT).await?;
    let source = [
        (URL_SETTING, database::ConnectionString::with_schema(&env.url(part)?, "spill")?),
        ("BREW__SOURCES__BENCH__DEBEZIUM", folder.join("connector").display().to_string()),
    ];
    start_publisher(env, part, &[source, suspension_settings()].concat())
}

/// Drops the replication slot that [`start`] created.
pub(super) async fn drop_slot(client: &Client) -> anyhow::Result<()> {
    let sql = "
        select pg_terminate_backend(active_pid, 10000) from pg_replication_slots where slot_name = current_database();
        select pg_drop_replication_slot(current_database())";
    Ok(client.batch_execute(sql).await?)
}
