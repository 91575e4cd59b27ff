//! Detects that an operator's action would replace a key's newest value on a compacted topic.

use std::time::Duration;

use messaging::KafkaOptions;
use tokio_postgres::Client;

use crate::Result;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns why old events must not be sent to `topics`, or `None` if Kafka confirms that none of them is compacted.
pub async fn objection(kafka: &KafkaOptions, topics: &[String]) -> Option<String> {
    let harm = "an old event would replace the newest value of its key for every later reader";
    for topic in topics {
        match messaging::admin::is_compacted(kafka, topic, TIMEOUT).await {
            Ok(false) => {}
            Ok(true) => return Some(format!("{topic} is compacted, so {harm}")),
            Err(error) => {
                return Some(format!(
                    "{topic} may be compacted, and then {harm}. The check needs an existing topic and \
                     DescribeConfigs, and has failed ({})",
                    telemetry::chain(&error)
                ));
            }
        }
    }
    None
}

/// Returns why the failed rows `ids` must not be sent to `topic`. A row that blocks its aggregate is always its newest.
pub async fn reroute_objection(
    client: &Client,
    kafka: &KafkaOptions,
    ids: &[i64],
    topic: &str,
) -> Result<Option<String>> {
    let all_block = "select $1::bigint[] <@ array(select outbox_id from outbox_blocked)";
    if client.query_one(all_block, &[&ids]).await?.try_get(0)? {
        return Ok(None);
    }
    Ok(objection(kafka, &[topic.to_owned()]).await)
}
