//! Reads and writes the offsets of a consumer group without joining it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use backon::{BlockingRetryable, ConstantBuilder};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{CommitMode, Consumer as _},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};

use crate::{
    Error, KafkaOptions, Offsets, TopicPartition, native,
    offsets::METADATA,
    plain_client::{LongLived, Plain, discard_events},
};
pub use crate::{
    expired::Expired,
    native::{GroupDescription, GroupListing},
    survey::{GroupOffset, PartitionLog},
};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
const COORDINATOR_RETRIES: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(250)).with_max_times(20);

/// A consumer group's committed offsets and their metadata.
#[derive(Debug, Clone, Default)]
pub struct Committed {
    /// The next offset to read in each partition.
    pub offsets: Offsets,
    /// The metadata string that was committed with the first partition's offset.
    pub metadata: String,
}

/// A client for one group's offsets. Topics that do not exist are left out of every result.
pub struct Group {
    pub(crate) client: Arc<LongLived>,
    /// Dropping this sender makes a background task close the client on a blocking thread. The task must hold the last
    /// reference to the client. This field must therefore come last, so that the `client` field is dropped before it.
    _alive: tokio::sync::oneshot::Sender<()>,
}

impl Group {
    /// Creates the client, which connects in the background. Needs a tokio runtime.
    pub fn new(options: &KafkaOptions, group: &str) -> Result<Self, Error> {
        let mut config = options.long_lived_client("brew-offsets");
        config
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            // This setting also limits how long a commit waits for the group coordinator.
            .set("session.timeout.ms", TIMEOUT.as_millis().to_string())
            // Make the end offsets include the records of open transactions.
            .set("isolation.level", "read_uncommitted");
        let client = Arc::new(LongLived::new(options, config)?);
        let (alive, dropped) = tokio::sync::oneshot::channel();
        let last_owner = Arc::clone(&client);
        tokio::spawn(async move {
            let _dropped = dropped.await;
            tokio::task::spawn_blocking(move || drop(last_owner)).await
        });
        Ok(Self { client, _alive: alive })
    }

    /// Returns the oldest offset that Kafka still retains in each partition of `topics`.
    pub async fn starts(&self, topics: &[String]) -> Result<Offsets, Error> {
        self.list_offsets(topics, Offset::Beginning).await
    }

    /// Returns the end offset of each partition of `topics`, which is the offset that its next record will get.
    pub async fn ends(&self, topics: &[String]) -> Result<Offsets, Error> {
        self.list_offsets(topics, Offset::End).await
    }

    /// For each partition, returns the offset of the first record whose timestamp is at or after `unix_ms` (a Unix time
    /// in milliseconds). The offset is `i64::MAX` if all records of the partition are older.
    pub async fn at_time(&self, topics: &[String], unix_ms: i64) -> Result<Offsets, Error> {
        self.list_offsets(topics, Offset::Offset(unix_ms.max(0))).await
    }

    /// The group's committed offsets.
    pub async fn committed(&self, topics: &[String]) -> Result<Committed, Error> {
        self.request("read committed offsets", topics, |client, partitions| {
            let list = committed_offsets(client, &partitions)?;
            let metadata = list.elements().first().map(|first| first.metadata().to_owned());
            Ok(Committed { offsets: Offsets::from_list(&list)?, metadata: metadata.unwrap_or_default() })
        })
        .await
    }

    /// Whether one of Brew's consumers, which also store their offsets in their database, has committed any of the
    /// group's offsets.
    pub async fn is_tracked(&self, topics: &[String]) -> Result<bool, Error> {
        self.request("read committed offsets", topics, |client, partitions| {
            let list = committed_offsets(client, &partitions)?;
            Ok(list.elements().iter().any(|element| element.metadata() == METADATA))
        })
        .await
    }

    /// Whether the group `name` has members and is not rebalancing.
    pub async fn is_stable(&self, name: &str) -> Result<bool, Error> {
        Ok(!self.members(name).await?.is_empty())
    }

    /// The client id and host of each member of the group `name`. The list is empty during a rebalance.
    pub async fn members(&self, name: &str) -> Result<Vec<String>, Error> {
        let group = self.description(name).await?;
        Ok(if group.is_stable { group.members } else { Vec::new() })
    }

    /// The state, members and topics of the group `name`.
    pub async fn description(&self, name: &str) -> Result<GroupDescription, Error> {
        match self.describe(name).await {
            // A new cluster has no coordinators until a client uses a group.
            Err(Error::Kafka { source: KafkaError::AdminOp(RDKafkaErrorCode::NotCoordinator), .. }) => {
                Ok(GroupDescription::default())
            }
            described => described,
        }
    }

    /// Whether the group `name` has members, also during a rebalance. Fails while the group has no coordinator.
    pub async fn has_members(&self, name: &str) -> Result<bool, Error> {
        Ok(!self.describe(name).await?.members.is_empty())
    }

    /// The topics that the members of the group `name` read. Returns `None` during a rebalance.
    pub async fn assigned_topics(&self, name: &str) -> Result<Option<BTreeSet<String>>, Error> {
        let group = self.describe(name).await?;
        Ok((group.is_stable || group.members.is_empty()).then_some(group.topics))
    }

    /// Lists the cluster's consumer groups. The list is complete only with Describe on the cluster.
    pub async fn list(&self) -> Result<Vec<GroupListing>, Error> {
        let list = |client: &Plain| {
            native::list_groups(client.client(), TIMEOUT).map_err(Error::kafka("list the consumer groups"))
        };
        self.client.run(list).await
    }

    /// The offsets that the group `name` has committed in the first `count` partitions of `topic`, by partition. A
    /// partition without one has no entry.
    pub async fn offsets_of(
        &self,
        name: &str,
        topic: &str,
        count: usize,
    ) -> Result<BTreeMap<i32, GroupOffset>, Error> {
        let name = name.to_owned();
        let mut partitions = TopicPartitionList::new();
        for partition in (0..).take(count) {
            partitions.add_partition(topic, partition);
        }
        let fetch = move |client: &Plain| {
            native::group_offsets(client.client(), &name, &partitions, TIMEOUT)
                .map_err(Error::kafka("read a consumer group's offsets"))
        };
        self.client.run(fetch).await
    }

    /// Like [`Self::description`], but fails while the group has no coordinator.
    pub async fn describe(&self, name: &str) -> Result<GroupDescription, Error> {
        let name = name.to_owned();
        let describe = move |client: &Plain| {
            native::describe_group(client.client(), &name, TIMEOUT)
                .map_err(Error::kafka("describe a consumer group"))
        };
        self.client.run(describe).await
    }

    /// Commits `offsets` with `metadata`. The group must have no members.
    pub async fn commit(&self, offsets: Offsets, metadata: String) -> Result<(), Error> {
        let topics: Vec<String> = offsets.topics();
        self.request("commit offsets", &topics, move |client, partitions| {
            for mut element in partitions.elements() {
                element.set_offset(Offset::Offset(offsets.get(element.topic(), element.partition())))?;
                element.set_metadata(&metadata);
            }
            client.commit(&partitions, CommitMode::Sync)
        })
        .await
    }

    /// Commits only the given partitions, each as tracked or not. The group must have no members.
    pub async fn commit_each(&self, offsets: BTreeMap<TopicPartition, GroupOffset>) -> Result<(), Error> {
        let commit = move |client: &Plain| {
            discard_events(client);
            let mut list = TopicPartitionList::new();
            for (name, offset) in &offsets {
                let (offset, metadata) = match *offset {
                    GroupOffset::Missing => continue,
                    GroupOffset::Tracked(offset) => (offset, METADATA),
                    GroupOffset::Reset(offset) => (offset, ""),
                };
                let mut element = list.add_partition(&name.topic, name.partition);
                element.set_metadata(metadata);
                element.set_offset(Offset::Offset(offset))?;
            }
            if list.count() == 0 { Ok(()) } else { client.commit(&list, CommitMode::Sync) }
        };
        self.client.run(move |client: &Plain| commit(client).map_err(Error::kafka("commit offsets"))).await
    }

    async fn list_offsets(&self, topics: &[String], position: Offset) -> Result<Offsets, Error> {
        self.request("list offsets", topics, move |client, mut partitions| {
            partitions.set_all_offsets(position)?;
            Offsets::from_list(&client.offsets_for_times(partitions, TIMEOUT)?)
        })
        .await
    }

    /// Runs a blocking request about all partitions of `topics`.
    async fn request<T: Default + Send + 'static>(
        &self,
        context: &'static str,
        topics: &[String],
        request: impl FnOnce(&Plain, TopicPartitionList) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        let topics = topics.to_owned();
        let run = move |client: &Plain| {
            discard_events(client);
            let partitions = partitions(client, &topics)?;
            if partitions.count() == 0 {
                return Ok(T::default());
            }
            request(client, partitions).map_err(Error::kafka(context))
        };
        self.client.run(run).await
    }
}

/// librdkafka does not retry while the group's coordinator moves, or while a new cluster creates `__consumer_offsets`.
#[expect(clippy::disallowed_methods, reason = "`Group::request` runs this on a blocking thread")]
fn committed_offsets(client: &Plain, partitions: &TopicPartitionList) -> KafkaResult<TopicPartitionList> {
    use RDKafkaErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
    let is_transient = |error: &KafkaError| {
        matches!(
            error.rdkafka_error_code(),
            Some(NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress)
        )
    };
    let fetch = || client.committed_offsets(partitions.clone(), TIMEOUT);
    fetch.retry(COORDINATOR_RETRIES).sleep(std::thread::sleep).when(is_transient).call()
}

fn partitions(client: &Plain, topics: &[String]) -> Result<TopicPartitionList, Error> {
    let mut list = TopicPartitionList::new();
    for name in topics {
        // Request each topic by name, because a request for all topics silently omits a topic if an ACL denies access
        // to it.
        let metadata =
            client.fetch_metadata(Some(name), TIMEOUT).map_err(Error::kafka("fetch topic metadata"))?;
        for topic in metadata.topics() {
            match topic.error().map(RDKafkaErrorCode::from) {
                None | Some(RDKafkaErrorCode::UnknownTopicOrPartition) => {}
                Some(code) => {
                    let problem = KafkaError::MetadataFetch(code).to_string();
                    return Err(Error::Configuration { topic: name.clone(), problem });
                }
            }
            for partition in (0..).take(topic.partitions().len()) {
                list.add_partition(name, partition);
            }
        }
    }
    Ok(list)
}
