//! Finds an external Kafka, or starts a local one. A local Kafka runs in one of three ways: in Docker, from Apache
//! Kafka's jars, or as an embedded broker.

use std::{
    collections::BTreeMap,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, bail};
use messaging::admin;
use nix::sys::signal::Signal;
use operations::topics::{PARTITIONS, TopicNames};
use telemetry::output::note;

use super::{
    broker, compose, jars,
    process::{Process, free_port, port_or_free},
    state::{Kafka, KafkaKind},
};
use crate::profile::{Profile, kafka_options};

const TIMEOUT: Duration = Duration::from_secs(5);

const PROPERTIES: &str = "kafka.properties";
/// The only file of a broker's data that has the cluster id.
const METADATA: &str = "kafka/meta.properties";
const METADATA_IN_DOCKER: &str = "/var/lib/kafka/data/meta.properties";
/// The name of the broker's log file in the profile's folder.
pub(super) const LOG: &str = "kafka.log";

/// The ways to start Kafka, in order of preference.
const KINDS: [&str; 3] = ["compose", "jars", "embedded"];

/// The cluster id of `brewctl local`'s broker from jars, in the format of `kafka-storage.sh random-uuid`.
const CLUSTER_ID: &str = "QnJld0xvY2FsS2Fma2EwMQ";

/// JVM flags for a fast start.
const QUICK: &[&str] = &["-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
/// JVM flags for benchmarks. With these flags, the broker uses little CPU once it has warmed up. Kafka's own scripts
/// set the same flags.
const MEASURED: &[&str] = &["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"];

pub(crate) async fn start(profile: &Profile, docker: &Result<(), String>) -> anyhow::Result<Kafka> {
    if let Ok(brokers) = std::env::var("KAFKA_BROKERS") {
        topics(&brokers).await.context("cannot connect to Kafka at KAFKA_BROKERS")?;
        let what = "given by KAFKA_BROKERS".to_owned();
        return Ok(Kafka { brokers, what, how: KafkaKind::Given });
    }
    let requested = std::env::var("BREW_KAFKA").ok();
    if let Some(kind) = &requested
        && !KINDS.contains(&kind.as_str())
    {
        bail!("BREW_KAFKA must be one of {}, not `{kind}`", KINDS.join(", "));
    }
    let mut reasons = Vec::new();
    for kind in KINDS.iter().filter(|kind| requested.as_deref().is_none_or(|wanted| wanted == **kind)) {
        let attempt = match (*kind, docker) {
            ("compose", Ok(())) => in_docker(profile, None, None).await,
            ("compose", Err(why)) => Err(anyhow::anyhow!("{why}")),
            ("jars", _) => from_jars(profile, None, CLUSTER_ID).await,
            _ => embedded(profile).await,
        };
        match attempt {
            Ok(mut kafka) => {
                let why = if requested.is_some() { "BREW_KAFKA".to_owned() } else { reasons.join("; ") };
                if !why.is_empty() {
                    kafka.what += &format!(" ({why})");
                }
                return Ok(kafka);
            }
            Err(error) => {
                reasons.push(format!("{error:#}"));
                // The embedded broker would hide the failure of a machine that can run Kafka.
                let lacks_tools = docker.is_err() && error.is::<jars::MissingTool>();
                if *kind == "jars" && !lacks_tools {
                    break;
                }
            }
        }
    }
    bail!("cannot start Kafka: {}", reasons.join("; "))
}

pub(crate) async fn stop(profile: &Profile, kafka: &Kafka) -> anyhow::Result<()> {
    match &kafka.how {
        KafkaKind::Given => Ok(()),
        KafkaKind::Compose => compose::stop(profile, "kafka").await,
        KafkaKind::Process(process) => process.stop(Signal::SIGTERM).await,
    }
}

/// Fails if an external broker already has the shop's topics. The topics may belong to a real shop, and the lab
/// commands would write to them and later delete them.
pub(crate) async fn refuse_existing_topics(kafka: &Kafka) -> anyhow::Result<()> {
    let existing = match &kafka.how {
        KafkaKind::Given => topics(&kafka.brokers).await?,
        KafkaKind::Compose | KafkaKind::Process(_) => return Ok(()),
    };
    if let Some(topic) = events::topic::ALL.iter().find(|topic| existing.contains_key(**topic)) {
        bail!(
            "the broker at KAFKA_BROKERS already has Brew topics ({topic}), which this command would use \
             and cleanup would delete; unset KAFKA_BROKERS, or delete the topics if they are no longer \
             needed"
        );
    }
    Ok(())
}

/// Stops the broker, and gives its data another cluster id. Its topics stay. This works because it has no peers.
pub(super) async fn change_cluster_id(profile: &Profile, kafka: &Kafka, id: &str) -> anyhow::Result<()> {
    const KEY: &str = "cluster.id=";
    stop(profile, kafka).await?;

    let file = profile.folder().join(METADATA);
    if matches!(kafka.how, KafkaKind::Compose) {
        let script =
            format!("[ ! -e {METADATA_IN_DOCKER} ] || sed -i 's/^{KEY}.*/{KEY}{id}/' {METADATA_IN_DOCKER}");
        compose::run(profile, &["run", "--rm", "-T", "--entrypoint", "sh", "kafka", "-c", &script]).await?;
    } else if file.exists() {
        let text = std::fs::read_to_string(&file)?;
        let others: Vec<&str> = text.lines().filter(|line| !line.starts_with(KEY)).collect();
        std::fs::write(&file, format!("{}\n{KEY}{id}\n", others.join("\n")))?;
    }
    Ok(())
}

/// Without `cluster_id`, the broker has the id that its Compose file names.
pub(super) async fn in_docker(
    profile: &Profile,
    preferred_port: Option<u16>,
    cluster_id: Option<&str>,
) -> anyhow::Result<Kafka> {
    note("kafka: docker compose up ...");
    let variable = cluster_id.map(|id| ("BREW_KAFKA_CLUSTER_ID", id));
    let [port] =
        compose::up(profile, "kafka", [("9094", "BREW_KAFKA_PORT")], preferred_port, variable).await?;
    let brokers = format!("127.0.0.1:{port}");
    Ok(Kafka { brokers, what: "Apache Kafka in Docker".to_owned(), how: KafkaKind::Compose })
}

pub(super) async fn from_jars(
    profile: &Profile,
    preferred_port: Option<u16>,
    cluster_id: &str,
) -> anyhow::Result<Kafka> {
    let jars = jars::get().await?;
    let folder = profile.folder();
    std::fs::create_dir_all(&folder)?;
    link_jars(&jars, &folder)?;
    let properties = folder.join(PROPERTIES);
    let (previous, controller) = match previous_ports(&properties) {
        Some(ports) => ports,
        None => (port_or_free(preferred_port)?, free_port()?),
    };
    let port = match std::env::var("BREW_KAFKA_PORT") {
        Ok(port) => port.parse().with_context(|| format!("BREW_KAFKA_PORT must be a port, not `{port}`"))?,
        Err(_) => previous,
    };
    let advertised = std::env::var("BREW_KAFKA_ADVERTISED").unwrap_or_else(|_| format!("127.0.0.1:{port}"));
    std::fs::write(&properties, server_properties(port, controller, &advertised))?;
    std::fs::write(folder.join("kafka-log4j2.yaml"), LOG4J)?;
    if !folder.join(METADATA).exists() {
        format_storage(&folder, cluster_id)?;
    }
    let log = folder.join(LOG);
    let flags = if profile.measured { MEASURED } else { QUICK };
    note("kafka: starting Apache Kafka ...");
    let process = Process::start(java(&folder, flags).args(["kafka.Kafka", PROPERTIES]), &log)?;
    let brokers = format!("127.0.0.1:{port}");
    process.wait_until_ready("the broker", &log, async || topics(&brokers).await).await?;
    let what = format!("Apache Kafka {} (KRaft) from its jars", jars::VERSION);
    Ok(Kafka { brokers, what, how: KafkaKind::Process(process) })
}

async fn embedded(profile: &Profile) -> anyhow::Result<Kafka> {
    let folder = profile.folder();
    std::fs::create_dir_all(&folder)?;
    let log = folder.join(LOG);
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["local", "broker"]);
    let process = Process::start(&mut command, &log)?;
    process.wait_until_ready("the broker", &log, async || topics(&broker::address(&log)?).await).await?;
    let brokers = broker::address(&log)?;
    let what = "EMBEDDED broker, not Apache Kafka: records are kept in memory only".to_owned();
    Ok(Kafka { brokers, what, how: KafkaKind::Process(process) })
}

fn format_storage(folder: &Path, cluster_id: &str) -> anyhow::Result<()> {
    let output = java(folder, QUICK)
        .args(["kafka.tools.StorageTool", "format", "-t", cluster_id, "-c", PROPERTIES])
        .stdin(Stdio::null())
        .output()
        .context("failed to run java")?;
    if !output.status.success() {
        bail!("failed to format Kafka's storage: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

fn link_jars(jars: &Path, folder: &Path) -> anyhow::Result<()> {
    let link = folder.join("jars");
    if link.is_symlink() {
        std::fs::remove_file(&link)?;
    }
    Ok(std::os::unix::fs::symlink(jars, link)?)
}

/// Builds a `java` command that runs in `folder` with Kafka's jars on the class path. All paths are relative to
/// `folder`, because Java could misread special characters in an absolute path. Java reads properties files as Latin-1,
/// and splits path lists at commas and colons.
fn java(folder: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new("java");
    command.current_dir(folder).envs([jars::UTF8_PATHS]).args(flags).arg("-Djava.awt.headless=true");
    command.args(["-Dlog4j2.configurationFile=kafka-log4j2.yaml", "-cp", "jars/*"]);
    command
}

/// Returns the broker and controller ports from the last start's properties file, if both are still free. Reusing them
/// lets existing clients reconnect.
fn previous_ports(properties: &Path) -> Option<(u16, u16)> {
    let text = std::fs::read_to_string(properties).ok()?;
    let listeners = text.lines().find_map(|line| line.strip_prefix("listeners="))?;
    let mut ports = listeners.split(',').map(|listener| listener.rsplit(':').next()?.parse().ok());
    let (port, controller): (u16, u16) = (ports.next()??, ports.next()??);
    let free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    (free(port) && free(controller)).then_some((port, controller))
}

fn server_properties(port: u16, controller: u16, advertised: &str) -> String {
    format!(
        "process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://{advertised}
inter.broker.listener.name=PLAINTEXT
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs=kafka
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=5
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=5
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
"
    )
}

const LOG4J: &str = "Configuration:
  Appenders:
    Console:
      name: STDOUT
      PatternLayout:
        pattern: \"[%d] %p %m (%c)%n\"
  Loggers:
    Root:
      level: WARN
      AppenderRef:
        - ref: STDOUT
";

async fn topics(brokers: &str) -> anyhow::Result<BTreeMap<String, usize>> {
    Ok(admin::topics(&kafka_options(brokers)?, TIMEOUT).await?)
}

pub(super) async fn delete_topics(brokers: &str) -> anyhow::Result<()> {
    let specs = TopicNames::SHOP.specs(PARTITIONS);
    let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
    Ok(admin::delete(&kafka_options(brokers)?, &names, TIMEOUT).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_local_kafka_reuses_its_previous_ports_only_if_they_are_still_free() {
        let file = std::env::temp_dir().join(format!("brew-ports-{}", std::process::id()));
        assert_eq!(previous_ports(&file), None);
        let (port, controller) = (free_port().unwrap(), free_port().unwrap());
        std::fs::write(&file, server_properties(port, controller, "elsewhere:1")).unwrap();
        assert_eq!(previous_ports(&file), Some((port, controller)));
        let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert_eq!(previous_ports(&file), None);
        drop(taken);
        std::fs::remove_file(&file).unwrap();
    }
}
