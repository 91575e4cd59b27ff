//! Validates Kafka topic names, and derives the names of the topics that Brew needs for itself.

/// Whether `name` is a valid Kafka topic name: 1 to 249 ASCII alphanumerics, dots, underscores and hyphens.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed) && !matches!(name, "." | "..")
}

/// Returns the name of a dead-letter topic. If `consumer` cannot decode or apply a record of `topic`, it writes the
/// record to this dead-letter topic.
#[must_use]
pub fn dead_letter(topic: &str, consumer: &str) -> String {
    format!("{topic}.{consumer}.dlq")
}

/// Returns the name of the progress topic for the outbox `source`. In exactly-once delivery, the outbox's publishers
/// use this topic to keep track of the rows that they have sent.
#[must_use]
pub fn progress(source: &str) -> String {
    format!("brew.progress.{source}")
}

/// The number of partitions of a [`progress`] topic. Exactly-once delivery divides an outbox's aggregates into four
/// fixed groups, called lanes. Each lane has its own partition.
pub const PROGRESS_PARTITIONS: usize = 4;
