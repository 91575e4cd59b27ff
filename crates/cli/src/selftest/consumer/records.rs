//! Creates the self-test's topics, and sends records with the headers that a publisher writes.

use std::time::{Duration, SystemTime};

use anyhow::Context;
use events::{header, topic};
use messaging::{Headers, KafkaOptions, Record, admin, dead_letter::DeadLetter, producer::Producer};
use operations::{timestamp, topics::TopicNames};
use tokio::time::Instant;
use uuid::Uuid;

const TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const KEY: &str = "selftest";
const UNREADABLE: &[u8] = b"\xff\xfe{ not JSON";

#[derive(Clone)]
pub(super) struct Event {
    pub(super) id: Uuid,
    /// A UUID in the payload. The `--count` query uses it to count how often the event has taken effect. The marker
    /// differs from the event id, so that the consumer has to read the event id from the headers.
    pub(super) marker: Uuid,
    pub(super) source: &'static str,
    pub(super) outbox_id: i64,
    pub(super) is_readable: bool,
    created_at: SystemTime,
}

impl Event {
    pub(super) fn new(source: &'static str, outbox_id: i64) -> Self {
        Self {
            id: Uuid::new_v4(),
            marker: Uuid::new_v4(),
            source,
            outbox_id,
            is_readable: true,
            created_at: SystemTime::now(),
        }
    }

    pub(super) fn unreadable(source: &'static str, outbox_id: i64) -> Self {
        Self { is_readable: false, ..Self::new(source, outbox_id) }
    }

    pub(super) fn payload(&self, template: &str) -> Vec<u8> {
        match self.is_readable {
            true => template.replace("{id}", &self.marker.to_string()).into_bytes(),
            false => UNREADABLE.to_vec(),
        }
    }

    /// The headers that a publisher writes. The ids of Debezium and CloudEvents are included, because Brew can set
    /// them too.
    pub(super) fn headers(&self, key: &str, template: &str) -> Vec<(&'static str, String)> {
        vec![
            (header::OUTBOX_ID, self.outbox_id.to_string()),
            (header::AGGREGATE_ID, key.to_owned()),
            (header::OUTBOX_SOURCE, self.source.to_owned()),
            (header::EVENT_ID, self.id.to_string()),
            (header::EVENT_TYPE, event_type(template)),
            (header::CREATED_AT, timestamp::format(self.created_at)),
            (header::CONTENT_TYPE, header::JSON.to_owned()),
            (header::ID, self.id.to_string()),
            (header::CLOUDEVENTS_SOURCE, self.source.to_owned()),
            (header::CLOUDEVENTS_ID, self.id.to_string()),
        ]
    }
}

fn event_type(payload: &str) -> String {
    let fields: serde_json::Value = serde_json::from_str(payload).unwrap_or_default();
    fields["type"].as_str().unwrap_or("unknown").to_owned()
}

pub(super) struct Topic {
    pub(super) name: String,
    dead_letters: String,
    kafka: KafkaOptions,
    /// The template for each event's payload.
    payload: String,
}

impl Topic {
    /// Creates the topic `name` and the dead letter topic of `consumer`, unless they exist.
    pub(super) async fn create(
        kafka: &KafkaOptions,
        name: &str,
        consumer: &str,
        payload: &str,
    ) -> anyhow::Result<Self> {
        let dead_letters = topic::dead_letter(name, consumer);
        anyhow::ensure!(
            topic::is_name(&dead_letters),
            "--topic and --consumer must be valid in a topic name"
        );
        let names = TopicNames { events: &[name], consumers: &[(name, consumer)], outboxes: &[] };
        operations::topics::create(kafka, &names, 1, None).await?;
        Ok(Self { name: name.to_owned(), dead_letters, kafka: kafka.clone(), payload: payload.to_owned() })
    }

    pub(super) async fn delete(&self) -> anyhow::Result<()> {
        Ok(admin::delete(&self.kafka, &[&self.name, &self.dead_letters], TIMEOUT).await?)
    }

    pub(super) async fn send(&self, events: &[&Event]) -> anyhow::Result<()> {
        let payloads: Vec<Vec<u8>> = events.iter().map(|event| event.payload(&self.payload)).collect();
        let records = events.iter().zip(&payloads).map(|(event, payload)| {
            let pairs = event.headers(KEY, &self.payload).into_iter();
            let headers = pairs.fold(Headers::default(), |headers, (name, value)| headers.with(name, value));
            Record::new(&self.name, KEY.as_bytes(), payload, headers)
        });
        let mut producer = Producer::connect(&self.kafka, "brew-selftest", TIMEOUT).await?;
        let outcome = producer.send(records.collect(), Instant::now() + TIMEOUT).await;
        producer.retire().await;
        outcome.why().map_or(Ok(()), |why| Err(anyhow::anyhow!(why))).context("failed to send the records")
    }

    pub(super) async fn has_dead_letter(&self, event: &Event) -> anyhow::Result<bool> {
        let payload = event.payload(&self.payload);
        let records = messaging::reader::read_all(&self.kafka, &self.dead_letters, TIMEOUT).await?;
        Ok(records.into_iter().filter_map(DeadLetter::read).any(|letter| letter.received.payload == payload))
    }

    /// Describes whether the unreadable record has become a dead letter.
    pub(super) async fn describe_dead_letters(&self) -> anyhow::Result<String> {
        let mut records =
            messaging::reader::read_all(&self.kafka, &self.dead_letters, TIMEOUT).await?.into_iter();
        let description = match records.rfind(|record| record.payload == UNREADABLE).map(DeadLetter::read) {
            Some(Some(_)) => "it became a dead letter that `brewctl dlq` can redrive",
            Some(None) => "it became a dead letter, but lacks the headers that `brewctl dlq` needs",
            None => "it is not in the dead letter topic, so it cannot be redriven",
        };
        Ok(description.to_owned())
    }
}
