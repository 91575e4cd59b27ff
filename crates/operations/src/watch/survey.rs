//! Reads the offsets of a watched group and of its topics.

use std::collections::BTreeMap;

use messaging::{
    TopicPartition,
    group::{Group, PartitionLog},
};

use crate::{Error, Result, error::Context};

pub(super) type Logs = BTreeMap<TopicPartition, PartitionLog>;

/// Reads the state of every partition of `topics`, or fails.
pub(super) async fn survey(group: &Group, topics: &[String]) -> Result<Logs> {
    // Unlike a survey, this request waits for the group's coordinator.
    group
        .committed(topics)
        .await
        .context("cannot read the group's offsets; check Describe on the group and topics")?;

    let mut logs = Logs::new();
    for topic in topics {
        let found = group.survey(topic, None).await.context(format!("cannot read the topic {topic}"))?;
        if found.values().next().is_none_or(|log| log.partitions as usize != found.len()) {
            return Err(Error::Unfinished(format!(
                "{topic} does not exist, or has a partition without a leader"
            )));
        }
        logs.extend(found);
    }
    Ok(logs)
}
