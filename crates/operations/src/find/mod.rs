//! Follows events from their outbox rows through Kafka to each consumer.
//!
//! No index covers aggregate ids or event ids, because every insert would pay for it. A search reads a bounded range
//! instead, and reports that range.

mod records;
mod rows;
mod verdicts;

use std::time::Duration;

use futures::future::join_all;
use messaging::KafkaOptions;
use serde::Serialize;
use uuid::Uuid;

use crate::{Databases, Error, Result};

/// How many of the newest ids of each outbox are searched by default.
pub const DEFAULT_DEPTH: u32 = 100_000;
/// For each of the three steps.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The result of [`find`].
#[derive(Default, Serialize)]
pub struct Search {
    /// Oldest first.
    pub events: Vec<Event>,
    /// Each range that was read.
    pub searched: Vec<String>,
    /// What could not be read.
    pub problems: Vec<String>,
}

/// An outbox row, and what became of it.
#[derive(Serialize)]
pub struct Event {
    /// The outbox that holds the row.
    pub outbox: String,
    /// The row's id.
    pub outbox_id: i64,
    /// The same in every copy of the event.
    pub event_id: Uuid,
    /// The Kafka key.
    pub aggregate_id: String,
    /// The destination.
    pub topic: String,
    /// For example `order.created`.
    pub event_type: String,
    /// In RFC 3339, UTC.
    pub created_at: String,
    /// `pending`, `retrying`, `published`, `parked` or `discarded`.
    pub state: &'static str,
    /// Why the row is not published yet.
    pub waits_because: Option<String>,
    /// As JSON, cut after 10,000 characters.
    pub payload: String,
    /// As JSON, cut after 10,000 characters.
    pub headers: String,
    /// If the event's trace is sampled.
    pub trace_id: Option<String>,
    /// Each as `topic/partition/offset`. All but the first are duplicates.
    pub records: Vec<String>,
    /// One for each consumer of the topic.
    pub verdicts: Vec<Verdict>,
    /// When the row was published, or else created.
    #[serde(skip)]
    unix_ms: i64,
}

/// What a consumer did with an event.
#[derive(Serialize)]
pub struct Verdict {
    /// The consumer's name.
    pub consumer: String,
    /// `applied`, `discarded`, `dead-lettered` or `not applied`. Without a record, the first two look alike.
    pub outcome: &'static str,
    /// The cause of a dead letter.
    pub reason: Option<String>,
}

/// Finds the events whose aggregate id, outbox id or event id is `query`. A source that is down becomes a problem in
/// the result.
pub async fn find(databases: &Databases, kafka: &KafkaOptions, query: &str, depth: u32) -> Result<Search> {
    if query.is_empty() || query.len() > 2500 || query.contains('\0') {
        return Err(Error::Invalid("the id to find must have 1 to 2500 bytes, and no U+0000".to_owned()));
    }
    let mut search = Search::default();
    for found in
        join_all(databases.all().iter().map(|one| step(&one.name, rows::find(one, query, depth)))).await
    {
        match found {
            Ok((events, searched)) => {
                search.events.extend(events);
                search.searched.push(searched);
            }
            Err(problem) => search.problems.push(problem),
        }
    }
    search.events.sort_by_key(|event| (event.created_at.clone(), event.outbox_id));
    if !search.events.is_empty() {
        let followed = async {
            step("Kafka", records::add(kafka, &mut search)).await?;
            step("consumers", verdicts::add(databases, kafka, &mut search.events)).await
        };
        let problem = followed.await.err();
        search.problems.extend(problem);
    }
    Ok(search)
}

async fn step<T>(name: &str, work: impl Future<Output = Result<T>>) -> Result<T, String> {
    let done = tokio::time::timeout(TIMEOUT, work)
        .await
        .map_err(|_| format!("{name}: no answer within {TIMEOUT:?}"))?;
    done.map_err(|error| format!("{name}: {}", telemetry::chain(&error)))
}
