//! Decides how a new topic is replicated, and finds the topics whose records one broker can lose.

use std::time::Duration;

use rdkafka::metadata::MetadataPartition;

use crate::{Error, KafkaOptions, admin, native::Creation, topic_creator::Creator};

pub(crate) const MIN_IN_SYNC: &str = "min.insync.replicas";
const DEFAULT_FACTOR: &str = "default.replication.factor";
/// The fewest replicas with which a topic survives the loss of a broker, and still accepts writes.
const SAFE_FACTOR: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The replication of a new topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replication {
    /// The replication factor.
    pub factor: i32,
    /// See [`TopicSpec::min_in_sync`](admin::TopicSpec::min_in_sync).
    pub min_in_sync: i32,
}

impl Replication {
    /// One replica.
    pub const SINGLE: Self = Self { factor: 1, min_in_sync: 1 };

    /// Chooses one replica for each broker, up to 3, of which one may be out of sync. The cluster's defaults win if
    /// they are higher. An operator's `factor` is used as it is. `topic` must not exist, and is not created.
    ///
    /// # Errors
    /// Returns [`Error::TooFewBrokers`] while the cluster cannot meet its own default.
    pub async fn choose(options: &KafkaOptions, topic: &str, factor: Option<i32>) -> Result<Self, Error> {
        let running = admin::broker_count(options, TIMEOUT).await?;
        let creator = Creator::new(options, Creation::ValidateOnly, TIMEOUT).await?;
        let chosen = Self::choose_with(&creator, topic, factor, running).await;

        creator.close().await?;
        chosen
    }

    async fn choose_with(
        creator: &Creator<'_>,
        topic: &str,
        factor: Option<i32>,
        running: usize,
    ) -> Result<Self, Error> {
        let configs = creator.broker_configs().await;
        let default = |name| configs.iter().filter_map(|config| config.number(name)).max().unwrap_or(1);

        let factor = match factor {
            Some(given) => given,
            None => {
                // A login may be unable to read the default. If this passes, it is at most the number of brokers.
                creator.require_brokers_for_default(topic).await?;
                let available = available_replicas(creator, topic, running).await?;
                available.max(default(DEFAULT_FACTOR)).max(default(MIN_IN_SYNC))
            }
        };
        Ok(Self { factor, min_in_sync: (factor - 1).max(default(MIN_IN_SYNC)).min(factor) })
    }
}

/// The metadata omits a broker that restarts, but a KRaft controller still places replicas on it.
async fn available_replicas(creator: &Creator<'_>, topic: &str, running: usize) -> Result<i32, Error> {
    let running = running.clamp(1, SAFE_FACTOR) as i32;
    for factor in (running + 1..=SAFE_FACTOR as i32).rev() {
        if creator.try_factor(topic, factor).await?.is_none() {
            return Ok(factor);
        }
    }
    Ok(running)
}

/// Why the failure of one broker can lose a topic's acknowledged records.
#[derive(Debug)]
pub struct ReplicationRisk {
    /// Names the topic and its setting.
    pub found: String,
    /// The commands that remove the risk.
    pub fix: String,
}

impl ReplicationRisk {
    /// Returns `None` if the topic is safe or missing, or if the cluster has fewer than three brokers. Without
    /// DescribeConfigs on the topic, only its replication factor is checked.
    pub async fn of(options: &KafkaOptions, topic: &str) -> Result<Option<Self>, Error> {
        if options.inherits_min_in_sync() {
            return Ok(None);
        }
        let settings = admin::topic_settings(options, topic, TIMEOUT).await;
        let min_in_sync = settings.ok().and_then(|settings| settings.min_in_sync);

        let metadata = admin::metadata(options, Some(topic.to_owned()), TIMEOUT).await?;
        let brokers = Vec::from_iter(metadata.brokers().iter().map(|broker| broker.id()));
        let partitions = Vec::from_iter(metadata.topics().iter().flat_map(|topic| topic.partitions()));
        let Some(factor) = partitions.iter().map(|partition| partition.replicas().len()).min() else {
            return Ok(None);
        };
        let setting = match (factor, min_in_sync) {
            _ if brokers.len().max(factor) < SAFE_FACTOR => return Ok(None),
            (1, _) => "one replica".to_owned(),
            (_, Some(1)) => format!("{MIN_IN_SYNC}=1"),
            _ => return Ok(None),
        };

        let server = format!("--bootstrap-server {}", options.brokers);
        let mut commands = Vec::new();
        if factor < SAFE_FACTOR {
            let plan = reassignment(topic, &partitions, &brokers);
            commands.push(format!(
                "echo '{plan}' | kafka-reassign-partitions.sh {server} --execute --reassignment-json-file /dev/stdin"
            ));
        }
        commands
            .push(format!("kafka-configs.sh {server} --alter --topic {topic} --add-config {MIN_IN_SYNC}=2"));
        Ok(Some(Self {
            found: format!(
                "topic {topic} has {setting}, so one broker's failure can lose acknowledged records"
            ),
            fix: format!("as a Kafka administrator, run `{}`", commands.join("`, and then `")),
        }))
    }
}

/// The input of kafka-reassign-partitions.sh that adds replicas, and moves none.
fn reassignment(topic: &str, partitions: &[&MetadataPartition], brokers: &[i32]) -> String {
    let entries = partitions.iter().enumerate().map(|(index, partition)| {
        let present = partition.replicas();
        let others =
            brokers.iter().cycle().skip(index).take(brokers.len()).filter(|id| !present.contains(id));
        let replicas = Vec::from_iter(present.iter().chain(others).take(present.len().max(SAFE_FACTOR)));
        format!(r#"{{"topic":"{topic}","partition":{},"replicas":{replicas:?}}}"#, partition.id())
    });
    format!(r#"{{"version":1,"partitions":[{}]}}"#, Vec::from_iter(entries).join(","))
}
