//! What the publishers have stored about their problems with Kafka.

use tokio_postgres::{Client, error::SqlState, types::Type};

use crate::Error;

/// A topic whose rows are being retried.
pub struct WaitingTopic {
    /// The topic's name.
    pub topic: String,
    /// Why the last attempt failed.
    pub reason: String,
}

impl WaitingTopic {
    /// Describes the broker's refusal. Returns `None` if the topic is only missing, or a partition does not respond.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let Self { topic, reason } = self;
        match reason.split_once("Broker: ") {
            Some((_, answer)) => Some(format!("the broker refuses writes to {topic}: {answer}")),
            None => reason.contains("not authorized").then(|| format!("not authorized to write to {topic}")),
        }
    }
}

/// Returns up to 20 topics. A row that an operator has just redriven does not count, because its reason is outdated.
pub async fn waiting_topics(client: &Client) -> Result<Vec<WaitingTopic>, Error> {
    let sql = "select topic, reason from outbox_blocked where retry_at is not null and attempts > 0
                group by topic, reason order by reason !~ 'Broker: |not authorized', topic limit 20";
    let rows = client.query_typed(sql, &[]).await?;
    rows.iter()
        .map(|row| Ok(WaitingTopic { topic: row.try_get("topic")?, reason: row.try_get("reason")? }))
        .collect()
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
