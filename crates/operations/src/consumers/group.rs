//! Reads one consumer's members and lag from Kafka, for `brewctl inbox status`.

use std::{collections::BTreeMap, time::Duration};

use inbox::{Session, status::ConsumerStatus, watches::Registration};
use messaging::{
    KafkaOptions, Offsets, TopicPartition, admin,
    group::{Group, GroupDescription, GroupOffset},
};

use crate::{Result, dead_letters::consumed_topics, watch::start::PresumedStart};

const TIMEOUT: Duration = Duration::from_secs(3);
/// NestJS appends this to the group id of a microservice.
const NESTJS_SUFFIX: &str = "-server";

/// A consumer's group.
pub struct GroupState {
    /// The group's name.
    pub name: String,
    /// Its members, and their topics.
    pub description: GroupDescription,
    /// The number of unread records in each of the consumer's topics.
    pub lags: BTreeMap<String, i64>,
    /// The number of offsets that Kafka has deleted before the group has read them.
    pub expired: i64,
    /// Whether the group has committed an offset in any topic.
    pub has_offsets: bool,
    /// The group that a consumer without offsets may really use.
    pub similar: Option<SimilarGroup>,
}

/// A group whose name a framework derives from the consumer's.
pub struct SimilarGroup {
    /// The group's name.
    pub name: String,
    /// The topics in which it has offsets.
    pub topics: Vec<String>,
}

impl GroupState {
    /// `watch` is the consumer's registration, if it is watched.
    pub async fn read(
        session: Session<'_>,
        kafka: &KafkaOptions,
        status: &ConsumerStatus,
        watch: Option<&Registration>,
    ) -> Result<Self> {
        let name = watch.map_or(session.consumer, |watch| &watch.group);
        let all = Vec::from_iter(admin::topics(kafka, TIMEOUT).await?.into_keys());
        let consumed = consumed_topics(kafka, name, &all).await?;

        let mut topics = status.topics.clone();
        if watch.is_none() && !status.is_registered {
            let has_letters =
                |topic: &&String| all.contains(&events::topic::dead_letter(topic, session.consumer));
            topics.extend(
                all.iter()
                    .filter(has_letters)
                    .chain(consumed.iter().filter(|_| status.topics.is_empty()))
                    .cloned(),
            );
            topics.sort();
            topics.dedup();
        }

        let group = Group::new(kafka, name)?;
        let starts = group.starts(&topics).await?;
        let mut next = group.committed(&topics).await?.offsets;
        let expired = expired_unread(&next, &starts, watch.is_some() || status.topics.is_empty());
        if watch.is_some() {
            next = PresumedStart::read(session, true).await?.fill(&group, &topics, &next).await?;
        }
        let next = next.zip(&starts, i64::max);
        let mut lags = BTreeMap::new();
        for (topic, partition, end) in group.ends(&topics).await?.iter() {
            *lags.entry(topic.to_owned()).or_default() += (end - next.get(topic, partition)).max(0);
        }

        let mut similar = None;
        if consumed.is_empty() {
            let name = format!("{name}{NESTJS_SUFFIX}");
            // The ACLs may hide that group.
            let topics = consumed_topics(kafka, &name, &all).await.unwrap_or_default();
            similar = (!topics.is_empty()).then_some(SimilarGroup { name, topics });
        }

        let description = group.description(name).await?;
        Ok(Self {
            name: name.to_owned(),
            description,
            lags,
            expired,
            has_offsets: !consumed.is_empty(),
            similar,
        })
    }
}

/// The offsets that the group `name` has committed, including those that are 0. `topics` has the partition counts.
pub(crate) async fn group_offsets(
    client: &Group,
    name: &str,
    topics: &BTreeMap<String, usize>,
) -> Result<BTreeMap<TopicPartition, GroupOffset>> {
    let mut offsets = BTreeMap::new();
    for (topic, count) in topics {
        for (partition, offset) in client.offsets_of(name, topic, *count).await? {
            offsets.insert(TopicPartition { topic: topic.clone(), partition }, offset);
        }
    }
    Ok(offsets)
}

/// Counts the offsets that Kafka has deleted before the group has read them. They are no longer part of the lag.
pub(crate) fn expired_unread(committed: &Offsets, starts: &Offsets, has_own_client: bool) -> i64 {
    // Only Brew's consumers pass the transaction marker after their last record.
    let marker = i64::from(has_own_client);
    let read = committed.iter().filter(|(_, _, offset)| *offset > 0);
    read.map(|(topic, partition, offset)| (starts.get(topic, partition) - offset - marker).max(0)).sum()
}
