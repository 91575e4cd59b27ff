//! Creates topics, also on hosted Kafka services that refuse some of Brew's topic settings.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use rdkafka::{
    admin::{AdminClient, AdminOptions, ConfigResource, ResourceSpecifier},
    client::Client,
    error::{KafkaResult, RDKafkaErrorCode},
};
use tokio::sync::OnceCell;

use crate::{
    Error, KafkaOptions,
    client_log::LogContext,
    native::{self, Creation, NewTopic, TopicRefusal},
    plain_client::admin_client,
    replication::{MIN_IN_SYNC, Replication},
};

const SEGMENT: &str = "segment.ms";
/// The settings to leave to the broker, in the order of preference.
const OMISSIONS: [&[&str]; 3] = [&[SEGMENT], &[MIN_IN_SYNC], &[SEGMENT, MIN_IN_SYNC]];

/// One week, which is Apache Kafka's default. Kafka deletes only whole segments, so a longer value keeps records
/// longer. That is safe, because the inbox reads the actual value, but it can stop the inbox from being pruned.
const SEGMENT_MS: &str = "604800000";
const DEFAULT_RETENTION_MS: i64 = 7 * 24 * 3600 * 1000;

/// The size limit of a dead-letter topic is raised by this many bytes, so that a record of maximum size still fits
/// after the dead-letter headers are added.
pub(crate) const EXTRA_BYTES: usize = 64 * 1024;

/// The configuration of a topic to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSpec {
    /// The topic's name.
    pub name: String,
    /// The partition count.
    pub partitions: usize,
    /// The replication factor.
    pub replication: i32,
    /// `min.insync.replicas`: the number of replicas, including the leader, that must store a record before its ack.
    /// For a replicated topic, 1 leaves the setting to the cluster, whose default may be hidden and higher.
    pub min_in_sync: i32,
    /// The retention time in milliseconds.
    pub retention_ms: i64,
    /// The number of bytes by which the topic's size limit exceeds [`KafkaOptions::max_message_bytes`].
    pub extra_bytes: usize,
    /// Whether the topic is compacted. A compacted topic retains the newest record of each key indefinitely. For a
    /// compacted topic, `retention_ms` sets `min.compaction.lag.ms`, the minimum time for which every record is
    /// retained.
    pub compacted: bool,
}

impl TopicSpec {
    /// A topic with a week's retention.
    #[must_use]
    pub fn new(name: String, partitions: usize, replication: Replication) -> Self {
        Self {
            name,
            partitions,
            replication: replication.factor,
            min_in_sync: replication.min_in_sync,
            retention_ms: DEFAULT_RETENTION_MS,
            extra_bytes: 0,
            compacted: false,
        }
    }

    /// Raises the size limit for a dead-letter topic, so that a record of maximum size still fits after the dead-letter
    /// headers are added.
    #[must_use]
    pub fn of_dead_letters(self) -> Self {
        Self { extra_bytes: EXTRA_BYTES, ..self }
    }
}

/// Fails if [`create`](crate::admin::create) would fail for this topic. Creates nothing.
pub async fn validate_creation(
    options: &KafkaOptions,
    spec: &TopicSpec,
    timeout: Duration,
) -> Result<(), Error> {
    Creator::new(options, Creation::ValidateOnly, timeout).await?.create_all(&[spec]).await
}

pub(crate) struct Creator<'a> {
    options: &'a KafkaOptions,
    client: Arc<AdminClient<LogContext>>,
    lowest_min_in_sync: OnceCell<Option<i32>>,
    creation: Creation,
    timeout: Duration,
}

impl<'a> Creator<'a> {
    pub(crate) async fn new(
        options: &'a KafkaOptions,
        creation: Creation,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let client = Arc::new(admin_client(options).await?);
        Ok(Self { options, client, lowest_min_in_sync: OnceCell::new(), creation, timeout })
    }

    /// Omits none of the settings. A refused topic does not keep the others from being created.
    pub(crate) async fn create_exactly(self, topics: Vec<NewTopic>) -> Result<(), Error> {
        let mut result = Ok(());
        for topic in topics {
            match self.request(&topic, self.creation).await {
                Ok(None) => {}
                Ok(Some(refusal)) => result = Err(refusal.into_error(topic.name)),
                Err(error) => return self.close().await.and(Err(error)),
            }
        }

        self.close().await.and(result)
    }

    pub(crate) async fn create_all(self, specs: &[&TopicSpec]) -> Result<(), Error> {
        let results = join_all(specs.iter().map(|spec| self.create(spec))).await;

        self.close().await?;
        results.into_iter().collect()
    }

    /// The client's destructor waits for its threads.
    pub(crate) async fn close(self) -> Result<(), Error> {
        Ok(tokio::task::spawn_blocking(move || drop(self.client)).await?)
    }

    async fn create(&self, spec: &TopicSpec) -> Result<(), Error> {
        let complete = self.new_topic(spec);
        let Some(mut refusal) = self.request(&complete, self.creation).await? else { return Ok(()) };

        // Each service words its refusals differently, so only a trial shows which setting it means.
        for omitted in OMISSIONS {
            if !refusal.concerns_settings() {
                break;
            }
            let mut topic = complete.clone();
            topic.configs.retain(|name, _| !omitted.contains(&name.as_str()));
            let is_safe =
                !omitted.contains(&MIN_IN_SYNC) || self.may_inherit_min_in_sync(spec.min_in_sync).await;

            match self.request(&topic, if is_safe { self.creation } else { Creation::ValidateOnly }).await? {
                Some(next) => refusal = next,
                None if is_safe => {
                    tracing::info!(
                        topic = spec.name,
                        ?omitted,
                        "the broker accepts the topic only with its own defaults"
                    );
                    return Ok(());
                }
                None => return Err(unsafe_default(spec)),
            }
        }
        Err(refusal.into_error(complete.name))
    }

    fn new_topic(&self, spec: &TopicSpec) -> NewTopic {
        let mut configs = BTreeMap::new();
        let mut set = |name: &str, value: &dyn ToString| configs.insert(name.to_owned(), value.to_string());
        set("max.message.bytes", &(self.options.max_message_bytes + spec.extra_bytes));
        if spec.min_in_sync > 1 || spec.replication == 1 {
            set(MIN_IN_SYNC, &spec.min_in_sync);
        }
        if spec.compacted {
            set("cleanup.policy", &"compact");
            set("min.compaction.lag.ms", &spec.retention_ms);
        } else {
            set("retention.ms", &spec.retention_ms);
            set(SEGMENT, &SEGMENT_MS);
        }

        let partitions = i32::try_from(spec.partitions).unwrap_or(i32::MAX);
        NewTopic { name: spec.name.clone(), partitions, replication: spec.replication, configs }
    }

    /// Returns the broker's refusal of a new topic with `factor` replicas. Creates nothing.
    pub(crate) async fn try_factor(&self, name: &str, factor: i32) -> Result<Option<TopicRefusal>, Error> {
        let topic =
            NewTopic { name: name.to_owned(), partitions: 1, replication: factor, configs: BTreeMap::new() };
        self.run(move |client, timeout| native::create_topic(client, &topic, Creation::ValidateOnly, timeout))
            .await
    }

    /// The creation itself reports any other refusal.
    pub(crate) async fn require_brokers_for_default(&self, name: &str) -> Result<(), Error> {
        match self.try_factor(name, -1).await? {
            Some(TopicRefusal { code: RDKafkaErrorCode::InvalidReplicationFactor, reason }) => {
                Err(Error::TooFewBrokers { topic: name.to_owned(), reason })
            }
            _ => Ok(()),
        }
    }

    /// An existing topic counts as a success.
    async fn request(&self, topic: &NewTopic, creation: Creation) -> Result<Option<TopicRefusal>, Error> {
        let topic = topic.clone();
        let refusal =
            self.run(move |client, timeout| native::create_topic(client, &topic, creation, timeout));
        Ok(refusal.await?.filter(|refusal| refusal.code != RDKafkaErrorCode::TopicAlreadyExists))
    }

    async fn run<T: Send + 'static>(
        &self,
        request: impl FnOnce(&Client<LogContext>, Duration) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        let client = Arc::clone(&self.client);
        // The request may have to connect first.
        let timeout = 2 * self.timeout;

        let result = tokio::task::spawn_blocking(move || request(client.inner(), timeout)).await?;
        result.map_err(Error::kafka("failed to create topics"))
    }

    async fn may_inherit_min_in_sync(&self, wanted: i32) -> bool {
        wanted <= 1
            || self.options.inherits_min_in_sync()
            || *self.lowest_min_in_sync.get_or_init(|| self.fetch_lowest_min_in_sync()).await >= Some(wanted)
    }

    /// Returns `None` unless every broker shows its value.
    async fn fetch_lowest_min_in_sync(&self) -> Option<i32> {
        self.broker_configs().await.iter().map(|config| config.number(MIN_IN_SYNC)).min()?
    }

    /// Returns the settings of each running broker, which needs DescribeConfigs on the cluster.
    pub(crate) async fn broker_configs(&self) -> Vec<BrokerConfig> {
        let ids = self.run(native::broker_ids).await.unwrap_or_default();
        // librdkafka accepts only one broker in a request.
        let brokers: Vec<_> = ids.into_iter().map(|id| [ResourceSpecifier::Broker(id)]).collect();
        let options = AdminOptions::new().request_timeout(Some(self.timeout));

        let requests = brokers.iter().map(|broker| self.client.describe_configs(broker, &options));
        let responses = join_all(requests).await;

        let config = |response: KafkaResult<Vec<_>>| response.ok()?.pop().and_then(Result::ok);
        responses.into_iter().map(config).map(BrokerConfig).collect()
    }
}

/// A broker's settings, unless it has hidden them.
pub(crate) struct BrokerConfig(Option<ConfigResource>);

impl BrokerConfig {
    pub(crate) fn number(&self, name: &str) -> Option<i32> {
        self.0.as_ref()?.get(name)?.value.as_ref()?.parse().ok()
    }
}

impl TopicRefusal {
    fn concerns_settings(&self) -> bool {
        use RDKafkaErrorCode::{InvalidConfig, InvalidRequest, PolicyViolation};
        matches!(self.code, InvalidConfig | InvalidRequest | PolicyViolation)
    }

    fn into_error(self, topic: String) -> Error {
        let problem = match self.code {
            RDKafkaErrorCode::TopicAuthorizationFailed => "not authorized to create it".to_owned(),
            code => format!("the broker refuses to create it: {} ({code:?})", self.reason),
        };
        Error::Configuration { topic, problem }
    }
}

fn unsafe_default(spec: &TopicSpec) -> Error {
    let problem = format!(
        "the broker refuses {MIN_IN_SYNC}={}, and its own value is lower or hidden; if your provider replicates each \
         write before its ack, set kafka.client.inherit_min_insync_replicas=true",
        spec.min_in_sync
    );
    Error::Configuration { topic: spec.name.clone(), problem }
}
