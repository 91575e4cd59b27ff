//! The checks that come before any change.

use std::ops::Range;

use messaging::{
    KafkaOptions,
    admin::{self, TopicDescription},
};
use tokio_postgres::Client;

use super::{REQUEST_TIMEOUT, Request, on_outbox};
use crate::{Database, Error, Result, error::Context};

/// Fails unless this login can pause the outbox and store a cut, and the outbox publishes to `cluster`.
pub(super) async fn check_outbox(database: &Database, cluster: Option<&str>) -> Result<()> {
    let check = async {
        let client = database.open_outbox().await?;
        let grants = outbox::install::missing_grants(&client).await?;
        if !grants.is_empty() {
            let grants = grants.join(" ");
            return Err(Error::Invalid(format!(
                "the login needs a publisher's privileges, and lacks: {grants}"
            )));
        }

        let sql = "select current_setting('transaction_read_only')::bool as is_read_only";
        if client.query_typed_one(sql, &[]).await?.try_get("is_read_only")? {
            return Err(Error::Invalid("the connection is read-only; connect to the primary".to_owned()));
        }

        match (outbox::kafka::cluster(&client).await?, cluster) {
            (Some(stored), Some(found)) if stored != found => Err(Error::Invalid(format!(
                "it publishes to the Kafka cluster {stored}, but these brokers belong to {found}"
            ))),
            _ => Ok(()),
        }
    };
    on_outbox(database, check).await
}

/// Fails while a publisher would ignore the cut.
pub(super) async fn refuse_outdated_publishers(client: &Client) -> Result<()> {
    match outbox::replicas::outdated_replicas(client).await?.as_slice() {
        [] => Ok(()),
        names => Err(Error::Invalid(format!(
            "first upgrade or stop the publishers of 1.6.0 or older: {}. One that was killed counts for ten minutes",
            names.join(", ")
        ))),
    }
}

/// Returns the topic, if this login can give it the requested count.
pub(super) async fn check_topic(kafka: &KafkaOptions, request: &Request) -> Result<TopicDescription> {
    let Request { topic, partitions, .. } = request;
    let Some(found) = admin::describe_topics(kafka, &[topic], REQUEST_TIMEOUT).await?.remove(topic) else {
        return Err(Error::Invalid(format!(
            "{topic} does not exist, or the Kafka login lacks Describe on it"
        )));
    };
    if *partitions < found.partitions {
        let present = found.partitions;
        return Err(Error::Invalid(format!("{topic} has {present} partitions, and Kafka cannot remove any")));
    }

    let rights = admin::rights(kafka, topic, REQUEST_TIMEOUT).await?;
    if !rights.may_read_topic {
        return Err(Error::Invalid(format!("the Kafka login needs Read on the topic {topic}")));
    }
    if !rights.may_describe_cluster {
        let problem =
            "the Kafka login needs Describe on the cluster, or Kafka would hide some consumer groups";
        return Err(Error::Invalid(problem.to_owned()));
    }

    let is_compacted = admin::is_compacted(kafka, topic, REQUEST_TIMEOUT).await;
    if is_compacted.context(format!("the Kafka login needs DescribeConfigs on the topic {topic}"))? {
        return Err(Error::Invalid(format!(
            "{topic} is compacted, so a moved key's old value would stay in its old partition for good"
        )));
    }

    if *partitions > found.partitions {
        admin::validate_partitions(kafka, topic, *partitions).await?;
    }
    Ok(found)
}

/// If no selected outbox has written the topic's records, the operator has selected the wrong outboxes.
pub(super) async fn require_empty(kafka: &KafkaOptions, topic: &str) -> Result<()> {
    if admin::offsets(kafka, topic, REQUEST_TIMEOUT).await?.iter().all(Range::is_empty) {
        return Ok(());
    }
    Err(Error::Invalid(format!("no selected outbox writes to {topic}; select the outboxes that do")))
}
