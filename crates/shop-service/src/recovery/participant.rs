//! A service's database and topics.

use messaging::{ConsumerOptions, Group, KafkaOptions, Offsets, RangeReader};
use sea_orm::DatabaseConnection;

use super::Error;

/// A shop service as this crate sees it: its database, its input topics, and the one output topic to which its outbox
/// publishes.
#[derive(Clone)]
pub struct Service {
    pub(super) name: &'static str,
    pub(super) db: DatabaseConnection,
    pub(super) kafka: KafkaOptions,
    pub(super) consumer: ConsumerOptions,
    pub(super) output_topic: String,
}

impl Service {
    /// Creates the description of a service. `name` is the consumer's name in the inbox.
    #[must_use]
    pub fn new(
        name: &'static str,
        db: &DatabaseConnection,
        kafka: &KafkaOptions,
        consumer: &ConsumerOptions,
        output_topic: &str,
    ) -> Self {
        Self {
            name,
            db: db.clone(),
            kafka: kafka.clone(),
            consumer: consumer.clone(),
            output_topic: output_topic.to_owned(),
        }
    }

    pub(super) fn output(&self) -> &[String] {
        std::slice::from_ref(&self.output_topic)
    }

    /// Whether any committed input record lies between `from` and `to`. A gap between the offsets does not prove that
    /// such a record exists. Transaction markers, aborted records and expired records also take up offsets, and a
    /// consumer never commits those offsets.
    pub(super) async fn has_input_between(&self, group: &Group, from: &Offsets, to: &Offsets) -> Result<bool, Error> {
        let from = group.starts(&self.consumer.topics).await?.zip(from, i64::max);
        for topic in &self.consumer.topics {
            if RangeReader::new(&self.kafka, topic, &from, to).next_batch().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn dead_letter_topics(&self) -> Vec<String> {
        self.consumer.topics.iter().map(|topic| events::topic::dead_letter(topic, self.name)).collect()
    }
}
