//! Sends the records that a test needs as input.

use std::time::Duration;

use events::{Envelope, Event, EventId, OutboxId, header};
use messaging::{Headers, KafkaOptions, Record, producer::Producer};
use tokio::time::Instant;
use uuid::Uuid;

use crate::{TestDatabase, until};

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

/// The trace context of every [`ShopRecord`].
pub const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// One of the shop's events, as a publisher would send it.
pub struct ShopRecord {
    topic: String,
    key: String,
    payload: Vec<u8>,
    outbox_id: String,
    event_id: String,
    event_type: &'static str,
}

impl ShopRecord {
    /// `number` serves as both the outbox id and the event id.
    #[must_use]
    pub fn new(topic: &str, number: u128, event: &Event) -> Self {
        Self {
            topic: topic.to_owned(),
            key: event.order_id().to_string(),
            payload: serde_json::to_vec(event).unwrap(),
            outbox_id: number.to_string(),
            event_id: Uuid::from_u128(number).to_string(),
            event_type: event.event_type(),
        }
    }

    fn record(&self) -> Record<'_> {
        let headers = Headers::default()
            .with(header::OUTBOX_ID, &self.outbox_id)
            .with(header::OUTBOX_SOURCE, "other")
            .with(header::EVENT_ID, &self.event_id)
            .with(header::EVENT_TYPE, self.event_type)
            .with(header::AGGREGATE_ID, &self.key)
            .with(header::TRACEPARENT, TRACEPARENT);
        Record::new(&self.topic, self.key.as_bytes(), &self.payload, headers)
    }
}

/// Sends `records` together.
pub async fn send_to_shop(records: &[ShopRecord]) {
    send(&crate::kafka(), records.iter().map(ShopRecord::record).collect()).await;
}

/// Sends `records` to the idle consumers of `database`, and waits until their stored offsets have passed them.
pub async fn deliver(database: &TestDatabase, records: &[ShopRecord]) {
    let consumed = "select coalesce(sum(next_offset), 0)::bigint from inbox_offsets";
    let expected = database.number(consumed).await + records.len() as i64;

    send_to_shop(records).await;
    until("the consumer", async || (database.number(consumed).await >= expected).then_some(())).await;
}

/// Waits until `consumer` has made `count` dead letters of `topic`, and returns their reasons.
pub async fn dead_letter_reasons(topic: &str, consumer: &str, count: usize) -> Vec<String> {
    let topic = events::topic::dead_letter(topic, consumer);
    let read = async || Some(crate::read(&topic).await).filter(|letters| letters.len() == count);

    let letters = until("the dead letters", read).await;
    letters.iter().map(|letter| letter.header(header::DEAD_REASON).unwrap().to_owned()).collect()
}

/// Returns an envelope for `event`, with the outbox id 1.
#[must_use]
pub fn envelope_of(event: &Event) -> Envelope {
    Envelope {
        outbox_id: OutboxId(1),
        source: "other".to_owned(),
        event_id: EventId(Uuid::nil()),
        event_type: event.event_type().to_owned(),
        aggregate_id: event.order_id().to_string(),
        trace: [].into(),
    }
}
