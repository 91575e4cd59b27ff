//! What the publishers have stored about their problems with Kafka.

use std::pin::pin;

use events::internal::SendFailure;
use futures::TryStreamExt;
use tokio_postgres::{Client, error::SqlState, types::Type};

use crate::Error;

const MAX_TOPICS: usize = 20;

/// A topic whose rows are being retried.
pub struct WaitingTopic {
    /// The topic's name.
    pub topic: String,
    /// Why the last attempt failed.
    pub reason: String,
    /// The meaning of `reason`.
    pub cause: SendFailure,
}

impl WaitingTopic {
    /// Describes the broker's refusal. Returns `None` if the topic is only missing, or a partition does not respond.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let Self { topic, reason, cause } = self;
        match cause.kafka_error() {
            error if error.is_denial() => Some(format!("not authorized to write to {topic}")),
            error => {
                error.stops_partition().then(|| format!("the broker refuses writes to {topic}: {reason}"))
            }
        }
    }
}

/// Returns up to 20 topics, first those that the broker refuses. A row that an operator has just redriven does not
/// count, because its reason is outdated.
pub async fn waiting_topics(client: &Client) -> Result<Vec<WaitingTopic>, Error> {
    let sql = "select distinct topic, reason from outbox_blocked where retry_at is not null and attempts > 0
                order by topic";
    let mut rows = pin!(client.query_typed_raw(sql, std::iter::empty::<(i32, Type)>()).await?);

    let mut topics = Vec::new();
    while let Some(row) = rows.try_next().await? {
        let reason: String = row.try_get("reason")?;
        topics.push(WaitingTopic {
            topic: row.try_get("topic")?,
            cause: SendFailure::parse(&reason),
            reason,
        });
        topics.sort_by_key(|waiting| !waiting.cause.kafka_error().stops_partition());
        topics.truncate(MAX_TOPICS);
    }
    Ok(topics)
}

/// Stores a problem that `doctor` cannot find by itself, such as a quota. Does nothing before migration 0025.
pub async fn store_kafka_problem(client: &mut Client, problem: &str) -> Result<(), Error> {
    let sql = "update outbox_control set kafka_problem = $1, kafka_problem_at = now()
                where only_row in (select only_row from outbox_control for update skip locked)";
    let tx = database::session::begin(client).await?;
    match tx.query_typed(sql, &[(&problem, Type::TEXT)]).await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_COLUMN) => return Ok(()),
        stored => stored?,
    };
    Ok(tx.commit().await?)
}

/// Returns the problem that a publisher has stored within the last minute.
pub async fn recent_kafka_problem(client: &Client) -> Result<Option<String>, Error> {
    let sql = "select min(stored ->> 'kafka_problem') from outbox_control control, to_jsonb(control) stored
                where (stored ->> 'kafka_problem_at')::timestamptz > now() - interval '1 minute'";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}
