//! Records for a test to begin with.

use std::time::Duration;

use messaging::{KafkaOptions, Producer, Record};
use tokio::time::Instant;

use crate::until;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends `records`, of each key in this order, and those again that a producer leaves behind: on a busy machine the
/// first of a new partition may take longer than it waits for.
///
/// # Panics
/// When the broker does not have all within a minute.
pub async fn send(kafka: &KafkaOptions, mut records: Vec<Record<'_>>) {
    until("the broker to have all records", async || {
        let mut producer = Producer::connect(kafka, "test", TIMEOUT).await.ok()?;
        let outcome = producer.send(records.clone(), Instant::now() + TIMEOUT).await;
        producer.retire().await;
        let mut acks = outcome.acks.iter();
        records.retain(|_| acks.next().is_some_and(Option::is_none));
        records.is_empty().then_some(())
    })
    .await;
}
