//! Reads the offsets and the topic id with which a consumer checks its position in a partition.

use std::collections::BTreeMap;

use rdkafka::{Offset, TopicPartitionList, consumer::Consumer as _, error::KafkaResult};

use crate::{
    Error, TopicPartition,
    group::{Group, TIMEOUT},
    native,
    offsets::METADATA,
    plain_client::{Plain, discard_events},
};

/// A group's committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupOffset {
    /// The group is new, or its offset has expired.
    Missing,
    /// A consumer has committed the offset after it stored the offset in its database.
    Tracked(i64),
    /// An operator or another program has committed the offset.
    Reset(i64),
}

/// The state of one partition in Kafka.
#[derive(Debug, Clone, Copy)]
pub struct PartitionLog {
    /// `None` if the broker has no topic ids.
    pub topic_id: Option<u128>,
    /// The number of partitions that the topic has.
    pub partitions: i32,
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The first offset at or after the requested time, or `start` if no time was given.
    pub at_time: i64,
    /// The group's offset.
    pub committed: GroupOffset,
}

impl Group {
    /// Returns the state of each partition of `topic` that has a leader.
    pub async fn survey(
        &self,
        topic: &str,
        unix_ms: Option<i64>,
    ) -> Result<BTreeMap<TopicPartition, PartitionLog>, Error> {
        let topic = topic.to_owned();
        let run = move |client: &Plain| {
            discard_events(client);
            let logs = survey(client, &topic, unix_ms);
            fail::fail_point!("partitions-surveyed");
            logs.map_err(Error::kafka("check the partitions"))
        };
        self.client.run(run).await
    }
}

fn survey(
    client: &Plain,
    topic: &str,
    unix_ms: Option<i64>,
) -> KafkaResult<BTreeMap<TopicPartition, PartitionLog>> {
    let metadata = client.fetch_metadata(Some(topic), TIMEOUT)?;
    let partitions = Vec::from_iter(metadata.topics().iter().flat_map(|topic| topic.partitions()));
    let topic_id = native::topic_id(client.client(), topic, TIMEOUT)?;

    // One partition without a leader would fail the requests for all.
    let mut list = TopicPartitionList::new();
    for partition in partitions.iter().filter(|partition| partition.leader() >= 0) {
        list.add_partition(topic, partition.id());
    }
    let list_offsets = |position| {
        let mut request = list.clone();
        request.set_all_offsets(position)?;
        client.offsets_for_times(request, TIMEOUT)
    };

    let committed = client.committed_offsets(list.clone(), TIMEOUT)?;
    let starts = list_offsets(Offset::Beginning)?;
    // A time after the last record yields the end offset, so read the end first.
    let ends = list_offsets(Offset::End)?;
    let at_time = unix_ms.map(|time| list_offsets(Offset::Offset(time))).transpose()?;

    let log_of = |partition: i32| {
        let offset_in = |list: &TopicPartitionList| {
            list.find_partition(topic, partition).filter(|found| found.error().is_ok())?.offset().to_raw()
        };
        let is_tracked = committed.find_partition(topic, partition)?.metadata() == METADATA;
        let end = offset_in(&ends).filter(|offset| *offset >= 0)?;
        let log = PartitionLog {
            topic_id,
            partitions: partitions.len() as i32,
            start: offset_in(&starts).filter(|offset| *offset >= 0)?,
            end,
            at_time: Some(offset_in(at_time.as_ref().unwrap_or(&starts))?)
                .filter(|at| *at >= 0)
                .unwrap_or(end),
            committed: match offset_in(&committed)? {
                ..0 => GroupOffset::Missing,
                offset if is_tracked => GroupOffset::Tracked(offset),
                offset => GroupOffset::Reset(offset),
            },
        };
        Some((TopicPartition { topic: topic.to_owned(), partition }, log))
    };
    Ok(partitions.iter().filter_map(|partition| log_of(partition.id())).collect())
}
