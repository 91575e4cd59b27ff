//! The layouts in `outbox_topics`.

use std::collections::BTreeMap;

use tokio_postgres::{
    Client, Row, Transaction,
    types::{Json, Type},
};
use uuid::Uuid;

use super::begin_durable;
use crate::Error;

/// A row without a count only remembers the partitioner of a topic from before a `move`.
const BOUND_TOPICS: &str = "
    select topic, topic_id, partitions, partitioner, cuts, problem from outbox_topics where partitions is not null";

/// A topic's layout, and what publishers have found out about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredTopic {
    /// Kafka's id of the topic, if the brokers report one.
    pub topic_id: Option<u128>,
    /// The number of partitions over which keys are hashed. Kafka's topic can have more.
    pub partitions: usize,
    /// The name of librdkafka's partitioner.
    pub partitioner: String,
    /// The cuts, oldest first. Each has the end offset of every partition that was in use before it.
    pub cuts: Vec<Vec<i64>>,
    /// The result of the last check of the partitions beyond `partitions`, unless it has passed.
    pub problem: Option<Problem>,
}

/// Why a topic's stored partition count may be outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Problem {
    /// Partitions beyond the count have this outbox's records, so a restore has undone a cut. The topic is stopped.
    Restored,
    /// Partitions beyond the count have records that the publisher could not read.
    Unchecked,
}

/// The layout of a topic without cuts.
#[derive(Debug, Clone, Copy)]
pub struct Binding<'a> {
    /// Kafka's id of the topic, if the brokers report one.
    pub topic_id: Option<u128>,
    /// The topic's present number of partitions.
    pub partitions: usize,
    /// The name of librdkafka's partitioner.
    pub partitioner: &'a str,
}

impl Problem {
    fn as_str(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Unchecked => "unchecked",
        }
    }
}

impl StoredTopic {
    fn from_row(row: &Row) -> Result<Self, Error> {
        let problem: Option<&str> = row.try_get("problem")?;
        Ok(Self {
            topic_id: row.try_get::<_, Option<Uuid>>("topic_id")?.map(|id| id.as_u128()),
            partitions: row.try_get::<_, i32>("partitions")?.unsigned_abs() as usize,
            partitioner: row.try_get("partitioner")?,
            cuts: row.try_get::<_, Json<_>>("cuts")?.0,
            problem: [Problem::Restored, Problem::Unchecked]
                .into_iter()
                .find(|known| problem == Some(known.as_str())),
        })
    }
}

/// Returns the layout of the topic `name`, or `None` if it is not bound.
pub async fn topic(client: &Client, name: &str) -> Result<Option<StoredTopic>, Error> {
    let sql = format!("{BOUND_TOPICS} and topic = $1");
    client
        .query_typed_opt(&sql, &[(&name, Type::TEXT)])
        .await?
        .as_ref()
        .map(StoredTopic::from_row)
        .transpose()
}

/// Returns the layouts of all bound topics.
pub async fn topics(client: &Client) -> Result<BTreeMap<String, StoredTopic>, Error> {
    let rows = client.query_typed(BOUND_TOPICS, &[]).await?;
    rows.iter().map(|row| Ok((row.try_get("topic")?, StoredTopic::from_row(row)?))).collect()
}

/// Stores `binding` unless the topic is bound, and returns the stored layout. A topic keeps its partitioner after a
/// `move`, and a layout without a topic id gains that of `binding`.
pub async fn bind_topic(client: &mut Client, name: &str, binding: Binding<'_>) -> Result<StoredTopic, Error> {
    let tx = begin_durable(client).await?;
    let parameters = [
        (&name as _, Type::TEXT),
        (&binding.topic_id.map(Uuid::from_u128) as _, Type::UUID),
        (&sql_count(binding.partitions)? as _, Type::INT4),
        (&binding.partitioner as _, Type::TEXT),
    ];
    tx.execute_typed(include_str!("../../sql/kafka/bind_topic.sql"), &parameters).await?;
    commit_and_return(tx, name).await
}

/// Replaces the layout of a recreated topic, which changes the stamp. Returns the stored layout.
///
/// Read `old_id` from the outbox before you query Kafka. If the stored id has changed since then, another publisher may
/// have newer metadata, and its layout stays.
pub async fn rebind_topic(
    client: &mut Client,
    name: &str,
    old_id: Option<u128>,
    binding: Binding<'_>,
) -> Result<StoredTopic, Error> {
    let tx = begin_durable(client).await?;
    // The commands lock this row before a topic's, so the other order could deadlock.
    tx.batch_execute("select from outbox_control for update").await?;
    let parameters = [
        (&name as _, Type::TEXT),
        (&binding.topic_id.map(Uuid::from_u128) as _, Type::UUID),
        (&sql_count(binding.partitions)? as _, Type::INT4),
        (&binding.partitioner as _, Type::TEXT),
        (&old_id.map(Uuid::from_u128) as _, Type::UUID),
    ];
    tx.execute_typed(include_str!("../../sql/kafka/rebind_topic.sql"), &parameters).await?;
    commit_and_return(tx, name).await
}

/// Stores or clears the problem of the topic `name`, unless its layout has changed since `checked` was read.
pub async fn set_problem(
    client: &mut Client,
    name: &str,
    checked: &StoredTopic,
    problem: Option<Problem>,
) -> Result<(), Error> {
    let tx = begin_durable(client).await?;
    let sql = "update outbox_topics set problem = $4
                where topic = $1 and topic_id is not distinct from $2 and partitions = $3
                  and problem is distinct from $4";
    let parameters = [
        (&name as _, Type::TEXT),
        (&checked.topic_id.map(Uuid::from_u128) as _, Type::UUID),
        (&sql_count(checked.partitions)? as _, Type::INT4),
        (&problem.map(Problem::as_str) as _, Type::TEXT),
    ];
    tx.execute_typed(sql, &parameters).await?;
    Ok(tx.commit().await?)
}

async fn commit_and_return(tx: Transaction<'_>, name: &str) -> Result<StoredTopic, Error> {
    let stored = topic(tx.client(), name).await?.ok_or_else(|| Error::LayoutChanged(name.to_owned()))?;
    tx.commit().await?;
    Ok(stored)
}

pub(super) fn sql_count(partitions: usize) -> Result<i32, Error> {
    let count = i32::try_from(partitions).ok().filter(|count| *count > 0);
    count.ok_or(Error::Invalid { field: "a partition count", rule: "be from 1 to 2147483647" })
}
