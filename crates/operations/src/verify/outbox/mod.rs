//! Checks that every marked row of an outbox is in Kafka, with the same key and value. A row is marked if its
//! `published_at` is set.
//!
//! A row is marked only after Kafka has its record. The check reads the rows first and the topics afterwards, so each
//! row's record is in Kafka before the topics are read. The check therefore stays correct while publishers are running.
//! `sources` reads the rows and the records, `retention` decides which records Kafka may have removed, `compare` builds
//! the report, `order` checks the order of one aggregate's records, and `conflicts` finds the event ids that have
//! several payloads.

mod compare;
mod conflicts;
mod order;
mod report;
mod retention;
mod sources;
mod stale;

use futures::future::BoxFuture;
use messaging::KafkaOptions;
use outbox::connector::{NO_STORED_ROWS, is_spill};
use tokio_postgres::Client;

use crate::{
    Result,
    spool::{self, Spool},
    stored_kafka::StoredKafka,
};
use sources::{Estimate, Fact};
use stale::KeyUse;

pub use report::{ConflictingId, InvertedRow, MissingRow, Report};
pub use sources::Window;

/// Compares the rows in `window` with Kafka.
///
/// Runs in bounded memory, and shows a progress bar if standard error is a terminal.
pub fn verify<'a>(
    client: &'a mut Client,
    kafka: &'a KafkaOptions,
    window: &'a Window,
) -> BoxFuture<'a, Result<Report>> {
    Box::pin(async move {
        outbox::install::require_current(client).await?;
        if is_spill(client).await? {
            return Err(crate::Error::Invalid(NO_STORED_ROWS.to_owned()));
        }
        let Estimate { rows, facts, key_uses, compacted } = sources::estimate(client, kafka, window).await?;
        let spools = Spools { by_event: Spool::new(facts)?, by_key: Spool::new(key_uses)? };
        let read = async |facts| sources::read(client, kafka, window, &compacted, &facts).await;
        let (spools, topics) = spool::fill(spools, Spools::add, facts + key_uses, read).await?;
        let layouts = StoredKafka::read(client).await?.unwrap_or_default().topics;
        let kafka = kafka.clone();
        let check = move || {
            let mut report = compare::compare(spools.by_event, topics, rows, &layouts, &kafka)?;
            stale::add(spools.by_key, &mut report)?;
            Ok(report)
        };
        tokio::task::spawn_blocking(check).await?
    })
}

struct Spools {
    /// The rows and records of one event id share a bucket, whatever their outbox ids are.
    by_event: Spool<Fact>,
    by_key: Spool<KeyUse>,
}

impl Spools {
    fn add(&mut self, fact: &Fact) -> Result<()> {
        match fact {
            Fact::Row(row) => self.by_event.add(row.event.0, fact),
            Fact::Record(record) => self.by_event.add(record.event.0, fact),
            Fact::KeyUse(one) => self.by_key.add(one.key, one),
        }
    }
}
