//! A service's database and topics.

use messaging::{KafkaOptions, Offsets, consumer::ConsumerOptions, group::Group, reader::RangeReader};
use sea_orm::DatabaseConnection;

use super::Error;

/// A shop service's database, its input topics, and the one output topic to which its outbox publishes.
#[derive(Clone)]
pub struct Participant {
    /// The consumer's name in the inbox.
    pub(crate) name: &'static str,
    pub(crate) db: DatabaseConnection,
    pub(crate) kafka: KafkaOptions,
    pub(crate) consumer: ConsumerOptions,
    /// The setting `consumer.isolate_failures`.
    pub(crate) isolates_failures: bool,
    pub(crate) output_topic: String,
}

impl Participant {
    pub(super) fn output(&self) -> &[String] {
        std::slice::from_ref(&self.output_topic)
    }

    /// Whether any committed input record lies between `from` and `to`. A gap between the offsets does not prove that
    /// such a record exists. Transaction markers, aborted records and expired records also take up offsets, and a
    /// consumer never commits those offsets.
    pub(super) async fn has_input_between(
        &self,
        group: &Group,
        from: &Offsets,
        to: &Offsets,
    ) -> Result<bool, Error> {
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
