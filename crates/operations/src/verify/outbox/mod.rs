//! Checks that every marked row of an outbox is in Kafka, with the same key and value.
//!
//! A row is marked only after Kafka has its record. The rows are therefore read first and the topics afterwards, and
//! publishers can keep running. `sources` reads both, `retention` decides which records Kafka may have removed, and
//! `compare` writes the report.

mod compare;
mod retention;
mod sources;

use std::time::SystemTime;

use messaging::KafkaOptions;
use serde::Serialize;
use tokio_postgres::Client;

use crate::{
    Result,
    spool::{self, Spool},
};
use sources::Fact;

/// The rows to check. A row must match every field that is set.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Window {
    /// The rows of this topic.
    pub topic: Option<String>,
    /// The rows marked at or after this time.
    pub since: Option<SystemTime>,
    /// The rows marked before this time.
    pub until: Option<SystemTime>,
}

/// The result of [`verify`]. Each marked row is verified, missing or not checked.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Rows whose record is in Kafka.
    pub verified: u64,
    /// Rows without a record, or whose records have another key or value.
    pub missing: u64,
    /// Rows whose missing record does not prove a loss. This is the sum of the next two fields.
    pub not_checked: u64,
    /// Rows whose records Kafka may have removed by retention or compaction.
    pub removed_by_kafka: u64,
    /// Rows that another relay had marked before Brew adopted the table.
    pub marked_before_adoption: u64,
    /// Events that first appear after an event of their aggregate with a higher id.
    pub inversions: u64,
    /// Up to 10,000 of the missing rows, by id.
    pub missing_rows: Vec<MissingRow>,
    /// Up to 10,000 of the inversions.
    pub inverted_rows: Vec<InvertedRow>,
    /// The earliest and latest `published_at` of all missing rows.
    #[serde(skip)]
    pub missing_between: Option<(SystemTime, SystemTime)>,
}

/// A marked row whose event is not in Kafka.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct MissingRow {
    /// The row's id.
    pub outbox_id: i64,
    /// The row's `event_id`.
    pub event_id: uuid::Uuid,
    /// The row's topic.
    pub topic: String,
    /// The row's aggregate.
    pub aggregate_id: String,
    /// Kafka has a record with this event id, but with another key or value.
    pub differs: bool,
}

/// An event that another one has overtaken.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct InvertedRow {
    /// The row's id.
    pub outbox_id: i64,
    /// The higher outbox id whose record precedes this row's record.
    pub after: i64,
}

/// Compares the rows in `window` with Kafka.
///
/// Runs in bounded memory, and shows a progress bar if standard error is a terminal.
pub async fn verify(client: &mut Client, kafka: &KafkaOptions, window: &Window) -> Result<Report> {
    let (rows, records) = sources::estimate(client, kafka, window).await?;
    let add = |spool: &mut Spool<Fact>, fact: &Fact| spool.add(fact.event(), fact);
    let read = async |facts| sources::read(client, kafka, window, &facts).await;
    let (spool, topics) = spool::fill(Spool::new(rows + records)?, add, rows + records, read).await?;
    tokio::task::spawn_blocking(move || compare::compare(spool, topics, rows)).await?
}
