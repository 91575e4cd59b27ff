//! Describes a topic that has more partitions than its outbox has stored, for `status` and `doctor`.

use std::fmt;

use super::{Problem, Repartition, StoredTopic};

/// A topic with more partitions in Kafka than in its stored layout.
#[derive(Debug, Clone)]
pub struct Surplus {
    /// The run of `repartition` that adopts the partitions.
    pub adoption: Repartition,
    /// The stored partition count.
    pub stored: usize,
    /// Why the stored count may be outdated. Without a problem, the further partitions are only unused.
    pub problem: Option<Problem>,
}

impl Surplus {
    /// Compares a layout with the topic's present id and count. A recreated topic has no surplus, because the next
    /// publisher binds it afresh.
    #[must_use]
    pub fn of(topic: &str, stored: &StoredTopic, topic_id: Option<u128>, partitions: usize) -> Option<Self> {
        let is_same_topic = stored.topic_id.zip(topic_id).is_none_or(|(stored, present)| stored == present);
        (is_same_topic && partitions > stored.partitions).then(|| Self {
            adoption: Repartition { topic: topic.to_owned(), partitions },
            stored: stored.partitions,
            problem: stored.problem,
        })
    }
}

impl fmt::Display for Surplus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Repartition { topic, partitions } = &self.adoption;
        write!(f, "topic {topic} has {partitions} partitions, and the outbox has stored {}; ", self.stored)?;
        f.write_str(match self.problem {
            None => "events flow in order, and the other partitions stay unused",
            Some(Problem::Restored) => {
                "its records show a higher count, as after a restore of the database, so publishers stop the topic"
            }
            Some(Problem::Unchecked) => {
                "the other partitions have records that could not be read, so a restore may have moved keys back"
            }
        })
    }
}
