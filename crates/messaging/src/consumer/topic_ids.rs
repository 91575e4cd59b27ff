//! Notices that one of a member's topics was deleted and created again. librdkafka does not report that. It keeps its
//! offset, and skips the new topic's records before it.
//!
//! [`FetchedIds`] stops a member before its first record of the new topic. [`TopicIds`] queries the ids that a consumer
//! stores. That query also finds the change, a little later, on a broker whose Fetch requests name a topic.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use rdkafka::{
    consumer::Consumer as _,
    error::{
        KafkaError,
        RDKafkaErrorCode::{TopicAuthorizationFailed, UnknownTopicOrPartition},
    },
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::options::ConsumerOptions;
use crate::{
    Error, KafkaOptions,
    group::{Group, TIMEOUT},
    native,
    plain_client::{Plain, discard_events},
};

/// A batch starts only if the ids were checked this recently. librdkafka waits as long after a failed fetch, such as
/// one from a deleted topic.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// The time between checks while they fail, so that one silent broker does not stop the other partitions.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How librdkafka prints a missing id.
const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// The ids with which a member fetches. Only librdkafka's debug log has them, in the context `metadata`.
///
/// Since Kafka 3.1, a Fetch request has the topic's id instead of its name. librdkafka logs a new id before it uses it,
/// and log lines share one queue with the records. The line therefore precedes every record of the new topic.
#[derive(Default)]
pub(super) struct FetchedIds {
    first_ids: Mutex<BTreeMap<String, String>>,
    /// Cancelled when a topic gets a second id.
    pub(super) outdated: CancellationToken,
}

impl FetchedIds {
    pub(super) fn read_log(&self, line: &str) {
        let Some((topic, id)) = new_id_in(line) else { return };
        let mut first_ids = self.first_ids.lock().unwrap_or_else(PoisonError::into_inner);
        if first_ids.entry(topic.to_owned()).or_insert_with(|| id.to_owned()) != id {
            tracing::warn!(topic, "the topic was recreated; joining the group again");
            self.outdated.cancel();
        }
    }
}

/// Parses `Topic NAME changed id from OLD to NEW`.
fn new_id_in(line: &str) -> Option<(&str, &str)> {
    let (subject, ids) = line.split_once(" changed id from ")?;
    let topic = subject.rsplit(' ').next()?;
    let id = ids.rsplit(' ').next()?;
    (id != NO_ID).then_some((topic, id))
}

/// The ids of the topics that one librdkafka client has read.
#[derive(Default)]
pub(super) struct TopicIds {
    /// A separate client, because the member's own requests wait behind its fetches.
    client: Option<Group>,
    ids: BTreeMap<String, u128>,
    fresh_until: Option<Instant>,
}

impl TopicIds {
    /// `None` if the topic has not been found, or if the broker has no topic ids.
    pub(super) fn get(&self, topic: &str) -> Option<u128> {
        self.ids.get(topic).copied()
    }

    /// Forces the next check to query Kafka.
    pub(super) fn expire(&mut self) {
        self.fresh_until = None;
    }

    /// Whether a topic has a new id. A failed check loses no record, because a later one still finds the change.
    pub(super) async fn have_changed(&mut self, kafka: &KafkaOptions, options: &ConsumerOptions) -> bool {
        let began = Instant::now();
        if self.fresh_until > Some(began) {
            return false;
        }

        let found = match self.fetch(kafka, options).await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(error = telemetry::chain(&error), "failed to check the topics' ids; retrying");
                self.fresh_until = Some(Instant::now() + RETRY_INTERVAL);
                return false;
            }
        };

        // A deleted topic can return at any time.
        let is_complete = self.ids.keys().all(|topic| found.contains_key(topic));
        self.fresh_until = is_complete.then_some(began + FRESH_FOR);
        for (topic, id) in found {
            if *self.ids.entry(topic.clone()).or_insert(id) != id {
                tracing::warn!(topic, "the topic was recreated; joining the group again");
                return true;
            }
        }
        false
    }

    async fn fetch(
        &mut self,
        kafka: &KafkaOptions,
        options: &ConsumerOptions,
    ) -> Result<BTreeMap<String, u128>, Error> {
        let topics = options.topics.clone();
        self.group(kafka, options)?.client.run(move |client| describe(client, topics)).await
    }

    /// The separate client, which other requests can share.
    pub(super) fn group(&mut self, kafka: &KafkaOptions, options: &ConsumerOptions) -> Result<&Group, Error> {
        let group = self.client.take().map_or_else(|| Group::new(kafka, &options.group), Ok)?;
        Ok(self.client.insert(group))
    }
}

/// Omits the topics that are missing or denied, because the member still reads the others.
fn describe(client: &Plain, topics: Vec<String>) -> Result<BTreeMap<String, u128>, Error> {
    discard_events(client);

    let mut ids = BTreeMap::new();
    for topic in topics {
        match native::topic_id(client.client(), &topic, TIMEOUT) {
            Ok(id) => ids.extend(id.map(|id| (topic, id))),
            Err(KafkaError::AdminOp(UnknownTopicOrPartition | TopicAuthorizationFailed)) => {}
            Err(source) => return Err(Error::Kafka { context: "failed to describe a topic", source }),
        }
    }
    Ok(ids)
}
