//! Runs Debezium in a standalone Kafka Connect worker.

use std::path::{Path, PathBuf};

use testkit::{Service, TestDatabase};

pub(crate) fn deploy_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/debezium").join(name)
}

/// Returns the connector options that all bridge tests share. `name` is the name of both the connector and its
/// replication slot.
pub(crate) fn connector_properties(name: &str, table: &str) -> String {
    format!(
        "name={name}
         connector.class=io.debezium.connector.postgresql.PostgresConnector
         database.hostname=${{env:PGHOST}}
         database.port=${{env:PGPORT}}
         database.user=${{env:PGUSER}}
         database.password=${{env:PGPASSWORD}}
         database.dbname=${{env:PGDATABASE}}
         topic.prefix={name}
         topic.creation.default.partitions=6
         topic.creation.default.replication.factor=1
         plugin.name=pgoutput
         slot.name={name}
         snapshot.mode=no_data
         poll.interval.ms=20
         status.update.interval.ms=100
         table.include.list=public.{table}
         key.converter=org.apache.kafka.connect.storage.StringConverter
         value.converter=org.apache.kafka.connect.storage.StringConverter
         header.converter=org.apache.kafka.connect.storage.SimpleHeaderConverter
         transforms=outbox
         transforms.outbox.type=io.debezium.transforms.outbox.EventRouter\n"
    )
}

/// Creates Debezium's default publication, which covers all tables, and a slot for each of `connectors`.
pub(crate) async fn create_slots(database: &TestDatabase, connectors: &[&str]) {
    if database.number("select count(*) from pg_publication").await == 0 {
        database.execute("create publication dbz_publication for all tables").await;
    }
    for name in connectors {
        database.execute(&format!("select pg_create_logical_replication_slot('{name}', 'pgoutput')")).await;
    }
}

/// A running worker, which is killed when dropped.
pub(crate) struct Connect {
    _process: Service,
    _folder: tempfile::TempDir,
}

impl Connect {
    /// Starts a Kafka Connect worker that has no stored offsets. `worker_options` are added to
    /// deploy/debezium/worker.properties.
    pub(crate) fn start(database: &TestDatabase, connectors: &[PathBuf], worker_options: &str) -> Self {
        let jars =
            std::env::var("DEBEZIUM_JARS").expect("DEBEZIUM_JARS: run this test with `make test-debezium`");
        let folder = tempfile::tempdir().unwrap();
        let [worker, offsets] =
            ["worker", "offsets"].map(|name| folder.path().join(name).display().to_string());
        let options = std::fs::read_to_string(deploy_file("worker.properties")).unwrap();
        std::fs::write(&worker, options + worker_options).unwrap();

        let (brokers, listener) = (testkit::kafka().brokers, format!("http://{}", testkit::free_address()));
        let mut settings = vec![
            ("KAFKA_BROKERS", &*brokers),
            ("CONNECT_LISTENER", &listener),
            ("CONNECT_OFFSETS", &offsets),
        ];
        settings.extend(libpq(&database.url));
        let classes = format!("{jars}/*");
        let mut arguments = vec![
            "-Xmx512M",
            "-XX:TieredStopAtLevel=1",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
            "-cp",
            &classes,
            "org.apache.kafka.connect.cli.ConnectStandalone",
            &worker,
        ];
        arguments.extend(connectors.iter().map(|file| file.to_str().unwrap()));
        Self { _process: Service::start("java", &arguments, &settings), _folder: folder }
    }
}

/// Splits `postgres://user:password@host:port/name` into libpq's environment variables.
fn libpq(url: &str) -> [(&'static str, &str); 5] {
    let (user, rest) = url.strip_prefix("postgres://").and_then(|rest| rest.split_once('@')).unwrap();
    let (user, password) = user.split_once(':').unwrap();
    let (address, name) = rest.split_once('/').unwrap();
    let (host, port) = address.split_once(':').unwrap();
    [("PGUSER", user), ("PGPASSWORD", password), ("PGHOST", host), ("PGPORT", port), ("PGDATABASE", name)]
}
