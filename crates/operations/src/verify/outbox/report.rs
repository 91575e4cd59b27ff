//! The result of comparing an outbox with Kafka.

use std::time::SystemTime;

use serde::Serialize;

/// A report lists at most this many examples of each kind of problem.
pub(super) const MAX_EXAMPLES: usize = 10_000;

/// The result of [`verify`](super::verify). Each marked row is counted in exactly one of `verified`, `missing`
/// and `not_checked`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Rows whose record is in Kafka.
    pub verified: u64,
    /// Rows that have no Kafka record, or whose records all have a different key or value.
    pub missing: u64,
    /// Rows that have no Kafka record but were not necessarily lost. This is the sum of `removed_by_kafka` and
    /// `marked_before_adoption`.
    pub not_checked: u64,
    /// Rows whose records Kafka may have removed by retention or compaction.
    pub removed_by_kafka: u64,
    /// Rows that another relay had marked before Brew adopted the table.
    pub marked_before_adoption: u64,
    /// The number of out-of-order events. An event is out of order if another event of the same aggregate has a higher
    /// outbox id but reached Kafka first. Only each event's first record counts. This includes `moved`.
    pub inversions: u64,
    /// The number of events that are in another partition than their aggregate's previous event, without an
    /// `outbox-after` header that orders the two.
    pub moved: u64,
    /// Up to 10,000 of the missing rows, sorted by id.
    pub missing_rows: Vec<MissingRow>,
    /// Up to 10,000 of the out-of-order rows, sorted by id.
    pub inverted_rows: Vec<InvertedRow>,
    /// The number of keys on compacted topics whose last record is not their newest event. A window with an end does
    /// not show a key's newest event, so it is not checked for this.
    pub stale: u64,
    /// The ids of the newest rows of up to 10,000 stale keys. Republishing these rows repairs the keys.
    pub stale_rows: Vec<i64>,
    /// The number of event ids that have several payloads, in their rows or in Kafka.
    pub conflicts: u64,
    /// Up to 10,000 of those ids, sorted by their outbox ids.
    pub conflicting_ids: Vec<ConflictingId>,
    /// The earliest and latest `published_at` of all missing rows.
    #[serde(skip)]
    pub missing_between: Option<(SystemTime, SystemTime)>,
}

/// A marked row whose event is not in Kafka.
#[derive(Debug, Serialize)]
pub struct MissingRow {
    /// The row's id.
    pub outbox_id: i64,
    /// The row's `event_id`.
    pub event_id: uuid::Uuid,
    /// The row's topic.
    pub topic: String,
    /// The row's aggregate.
    pub aggregate_id: String,
    /// True if Kafka has a record with this event id, but with a different key or value.
    pub differs: bool,
}

/// An event id that has several payloads, and its newest row.
#[derive(Debug, Serialize)]
pub struct ConflictingId {
    /// The event id.
    pub event_id: uuid::Uuid,
    /// The row's id.
    pub outbox_id: i64,
    /// The row's topic.
    pub topic: String,
    /// The row's aggregate.
    pub aggregate_id: String,
    /// For a follow-up, the consumer that wrote it.
    pub written_by: Option<String>,
}

/// An out-of-order row: another row of the same aggregate has a higher outbox id, but reached Kafka first.
/// A row also counts if a consumer cannot tell its order.
#[derive(Debug, Serialize)]
pub struct InvertedRow {
    /// The row's id.
    pub outbox_id: i64,
    /// The outbox id of the newer row that reached Kafka first.
    pub after: i64,
    /// Whether the two rows are in different partitions, so that a consumer can apply either first.
    pub moved: bool,
}
