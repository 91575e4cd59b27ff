//! Guards the partition counts in `kafka.topic_partitions`. Another count would move aggregates to other partitions,
//! and break their order.

use std::time::Duration;

use messaging::{Error, KafkaOptions};

/// Checks once that a broker is reachable, and that the topics have their declared partition counts.
pub async fn probe_kafka(kafka: &KafkaOptions, timeout: Duration) -> Result<(), Error> {
    let found = messaging::admin::topics(kafka, timeout).await?;
    check(kafka, |topic| found.get(topic).copied())
}

/// Fails if a topic's actual partition count, which `partitions` returns, differs from its declared count.
pub(crate) fn check(kafka: &KafkaOptions, partitions: impl Fn(&str) -> Option<usize>) -> Result<(), Error> {
    for (topic, &declared) in &kafka.topic_partitions {
        if let Some(found) = partitions(topic)
            && found != declared
        {
            return Err(Error::PartitionCount { topic: topic.clone(), found, declared });
        }
    }
    Ok(())
}
