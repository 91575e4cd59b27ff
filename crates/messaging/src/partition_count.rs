//! Adds partitions to a topic.

use std::time::Duration;

use rdkafka::{
    admin::{AdminOptions, NewPartitions},
    error::RDKafkaErrorCode,
};
use tokio::time::{Instant, sleep};

use crate::{Error, KafkaOptions, admin, native::Creation, plain_client::admin_client};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Raises the partition count of `topic` to `count`, and waits until the new partitions have leaders.
pub async fn add_partitions(options: &KafkaOptions, topic: &str, count: usize) -> Result<(), Error> {
    request(options, topic, count, Creation::Apply).await?;

    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = admin::offsets(options, topic, TIMEOUT).await?.len();
        if found >= count {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Error::PartitionCount { topic: topic.to_owned(), found, declared: count });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails if the broker would refuse [`add_partitions`]. Changes nothing.
pub async fn validate_partitions(options: &KafkaOptions, topic: &str, count: usize) -> Result<(), Error> {
    request(options, topic, count, Creation::ValidateOnly).await
}

async fn request(options: &KafkaOptions, topic: &str, count: usize, creation: Creation) -> Result<(), Error> {
    let admin = admin_client(options).await?;
    let request_options = AdminOptions::new()
        .validate_only(creation == Creation::ValidateOnly)
        .request_timeout(Some(TIMEOUT))
        .operation_timeout(Some(TIMEOUT));
    let results = admin.create_partitions(&[NewPartitions::new(topic, count)], &request_options).await;
    // The client's destructor waits for its threads.
    tokio::task::spawn_blocking(move || drop(admin)).await?;

    let results = results.map_err(Error::kafka("failed to add partitions"))?;
    let problem = match results.into_iter().find_map(Result::err) {
        None => return Ok(()),
        Some((_, RDKafkaErrorCode::TopicAuthorizationFailed)) => {
            "the Kafka login needs Alter on the topic to add partitions".to_owned()
        }
        Some((_, code)) => format!("the broker refuses to raise the partition count to {count}: {code}"),
    };
    Err(Error::Configuration { topic: topic.to_owned(), problem })
}
