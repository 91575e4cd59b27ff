//! Sends the records that a test needs as input.

use std::time::Duration;

use messaging::{KafkaOptions, Producer, Record};
use tokio::time::Instant;

use crate::until;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends `records`, keeping the order of records that have the same key. Resends the records that were not
/// acknowledged, because the first record of a new partition can time out on a busy machine.
///
/// # Panics
/// Panics if the broker has not acknowledged all records within a minute.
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
