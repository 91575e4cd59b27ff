//! Checks that every marked row of an outbox is in Kafka, with the same key and value. A row is marked if its
//! `published_at` is set.
//!
//! A row is marked only after Kafka has its record. The check reads the rows first and the topics afterwards, so each
//! row's record is in Kafka before the topics are read. The check therefore stays correct while publishers are running.
//! `sources` reads the rows and the records, `retention` decides which records Kafka may have removed, and `compare`
//! builds the report.

mod compare;
mod retention;
mod sources;
mod stale;

use std::time::SystemTime;

use futures::future::BoxFuture;
use messaging::KafkaOptions;
use outbox::internal::connector::{NO_STORED_ROWS, is_spill};
use serde::Serialize;
use tokio_postgres::Client;

use crate::{
    Result,
    spool::{self, Spool},
};
use sources::{Estimate, Fact};
use stale::KeyUse;

/// Selects the outbox rows to check. A row must satisfy every condition that is set.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Window {
    /// Selects only rows for this topic.
    pub topic: Option<String>,
    /// Selects only rows that were marked at or after this time.
    pub since: Option<SystemTime>,
    /// Selects only rows that were marked before this time.
    pub until: Option<SystemTime>,
}

/// The result of [`verify`]. Each marked row is counted in exactly one of `verified`, `missing` and `not_checked`.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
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
    /// outbox id but reached Kafka first. Only each event's first record counts.
    pub inversions: u64,
    /// Up to 10,000 of the missing rows, sorted by id.
    pub missing_rows: Vec<MissingRow>,
    /// Up to 10,000 of the out-of-order rows, sorted by id.
    pub inverted_rows: Vec<InvertedRow>,
    /// The number of keys on compacted topics whose last record is not their newest event. A window with an end does
    /// not show a key's newest event, so it is not checked for this.
    pub stale: u64,
    /// The ids of the newest rows of up to 10,000 stale keys. Republishing these rows repairs the keys.
    pub stale_rows: Vec<i64>,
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
    /// True if Kafka has a record with this event id, but with a different key or value.
    pub differs: bool,
}

/// An out-of-order row: another row of the same aggregate has a higher outbox id, but reached Kafka first.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct InvertedRow {
    /// The row's id.
    pub outbox_id: i64,
    /// The outbox id of the newer row that reached Kafka first.
    pub after: i64,
}

/// Compares the rows in `window` with Kafka.
///
/// Runs in bounded memory, and shows a progress bar if standard error is a terminal.
pub fn verify<'a>(
    client: &'a mut Client,
    kafka: &'a KafkaOptions,
    window: &'a Window,
) -> BoxFuture<'a, Result<Report>> {
    Box::pin(async move {
        if is_spill(client).await? {
            return Err(crate::Error::Invalid(NO_STORED_ROWS.to_owned()));
        }
        let Estimate { rows, facts, key_uses, compacted } = sources::estimate(client, kafka, window).await?;
        let spools = Spools { by_event: Spool::new(facts)?, by_key: Spool::new(key_uses)? };
        let read = async |facts| sources::read(client, kafka, window, &compacted, &facts).await;
        let (spools, topics) = spool::fill(spools, Spools::add, facts + key_uses, read).await?;
        let partitioner = kafka.partitioner();
        let check = move || {
            let mut report = compare::compare(spools.by_event, topics, rows, partitioner)?;
            stale::add(spools.by_key, &mut report)?;
            Ok(report)
        };
        tokio::task::spawn_blocking(check).await?
    })
}

struct Spools {
    by_event: Spool<Fact>,
    by_key: Spool<KeyUse>,
}

impl Spools {
    fn add(&mut self, fact: &Fact) -> Result<()> {
        match fact {
            Fact::Row(row) => self.by_event.add(row.event, fact),
            Fact::Record(record) => self.by_event.add(record.event, fact),
            Fact::KeyUse(one) => self.by_key.add(one.key, one),
        }
    }
}
