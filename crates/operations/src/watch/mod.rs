//! Finds the events that a consumer with its own Kafka client has skipped. `docs/design/consumers.md` has the rules.
//!
//! A **watch** is a consumer's registration. It has a **cursor** in each partition, before which every record has been
//! compared with the inbox. The console runs one **checker** for each watch.

pub(crate) mod checker;
pub(crate) mod cursors;
mod history;
pub(crate) mod missing;
pub(crate) mod register;
mod round;
pub(crate) mod start;

use std::collections::BTreeMap;

use inbox::internal::watches::{self, Watch};
use messaging::{
    Group,
    internal::{PartitionLog, TopicPartition},
};

use crate::{Database, Error, Pool, Result, connection::begin_search, error::Context};

type Logs = BTreeMap<TopicPartition, PartitionLog>;

/// Returns the watches of `database`.
pub async fn watches_in(pool: &mut Pool, database: &Database) -> Result<Vec<Watch>> {
    let mut client = pool.take(database).await?;
    let tx = begin_search(&mut client).await?;
    let found = watches::all(tx.client()).await?;
    tx.commit().await?;

    pool.give_back(database, client);
    Ok(found)
}

/// Reads the state of every partition of `topics`, or fails.
async fn survey(group: &Group, topics: &[String]) -> Result<Logs> {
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
