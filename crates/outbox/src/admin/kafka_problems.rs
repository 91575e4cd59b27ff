//! What the publishers have stored about their problems with Kafka.

use std::pin::pin;

use futures::TryStreamExt;
use tokio_postgres::{Client, types::Type};

use crate::Error;

const MAX_TOPICS: usize = 20;

/// A topic whose rows are being retried.
pub struct WaitingTopic {
    /// The topic's name.
    pub topic: String,
    /// Why the last attempt failed.
    pub reason: String,
}

/// Returns up to 20 topics, starting with the ones whose reason `is_refusal`. A row that an operator has just redriven
/// does not count, because its reason is outdated.
pub async fn waiting_topics(
    client: &Client,
    is_refusal: impl Fn(&str) -> bool,
) -> Result<Vec<WaitingTopic>, Error> {
    let sql = "select distinct topic, reason from outbox_blocked where retry_at is not null and attempts > 0
                order by topic";
    let mut rows = pin!(client.query_typed_raw(sql, std::iter::empty::<(i32, Type)>()).await?);

    let mut refused = Vec::new();
    let mut others = Vec::new();
    while let Some(row) = rows.try_next().await? {
        let waiting = WaitingTopic { topic: row.try_get("topic")?, reason: row.try_get("reason")? };
        let list = if is_refusal(&waiting.reason) { &mut refused } else { &mut others };
        if list.len() < MAX_TOPICS {
            list.push(waiting);
        }
    }
    Ok(refused.into_iter().chain(others).take(MAX_TOPICS).collect())
}

/// Stores a problem that `doctor` cannot find by itself, such as a quota.
pub async fn store_kafka_problem(client: &mut Client, problem: &str) -> Result<(), Error> {
    let sql = "update outbox_control set kafka_problem = $1, kafka_problem_at = now()
                where only_row in (select only_row from outbox_control for update skip locked)";
    let tx = database::session::begin(client).await?;
    tx.query_typed(sql, &[(&problem, Type::TEXT)]).await?;
    Ok(tx.commit().await?)
}

/// Returns the problem that a publisher has stored within the last minute.
pub async fn recent_kafka_problem(client: &Client) -> Result<Option<String>, Error> {
    let sql =
        "select min(kafka_problem) from outbox_control where kafka_problem_at > now() - interval '1 minute'";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}
