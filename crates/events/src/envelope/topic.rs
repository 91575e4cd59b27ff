//! Validates Kafka topic names, and derives the names of the topics that Brew needs for itself.

/// Whether `name` is a valid Kafka topic name: 1 to 249 ASCII alphanumerics, dots, underscores and hyphens.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed) && !matches!(name, "." | "..")
}

/// The dead-letter topic for the records of `topic` that `consumer` cannot decode or apply.
#[must_use]
pub fn dead_letter(topic: &str, consumer: &str) -> String {
    format!("{topic}.{consumer}.dlq")
}

/// The name of the progress topic of the outbox named `source`. In exactly-once delivery, the outbox's publishers
/// record in this topic which rows they have sent.
#[must_use]
pub fn progress(source: &str) -> String {
    format!("brew.progress.{source}")
}

/// The number of partitions of a [`progress`] topic. There is one partition for each lane, which is a fixed group of an
/// outbox's shards.
pub const PROGRESS_PARTITIONS: usize = 4;
