//! Names the dead letter topic of a consumer.

use events::topic;

use crate::Database;

/// A consumer, and one topic that it reads.
#[derive(Clone)]
pub struct Subscription {
    /// The database that holds the consumer's inbox.
    pub database: Database,
    /// The event topic.
    pub topic: String,
    /// The consumer's name in the inbox.
    pub consumer: String,
}

impl Subscription {
    pub(crate) fn new(database: &Database, topic: &str, consumer: &str) -> Self {
        Self { database: database.clone(), topic: topic.to_owned(), consumer: consumer.to_owned() }
    }

    /// The name of this subscription's dead letter topic.
    pub fn dead_letter_topic(&self) -> String {
        topic::dead_letter(&self.topic, &self.consumer)
    }
}
