//! Follows events from their outbox rows through Kafka to each consumer.
//!
//! The outbox has no full index on the aggregate id or the event id, because such an index would slow down every
//! insert. A search therefore scans a limited range of the newest rows, and reports which range it scanned.

mod conflicts;
mod event;
mod records;
mod rows;
mod verdicts;

use messaging::KafkaOptions;

use crate::{Database, Databases, Error, Pool, Result, timed};

pub use conflicts::Conflict;
pub use event::{Cause, Event, Match, Search};

/// How many of each outbox's newest rows are searched by default.
pub const DEFAULT_DEPTH: u32 = 100_000;

/// Finds the events whose aggregate id, outbox id or event id is `query`. If a database or Kafka is unreachable, the
/// search still succeeds and lists the error in [`Search::problems`].
pub async fn find(databases: &Databases, kafka: &KafkaOptions, query: &str, depth: u32) -> Result<Search> {
    if query.is_empty() || query.len() > 2500 || query.contains('\0') {
        return Err(Error::Invalid("the id to find must have 1 to 2500 bytes, and no U+0000".to_owned()));
    }
    Ok(search(databases.all(), databases, kafka, rows::Wanted::AnyId { query, depth }).await)
}

/// Follows the row `id` of the outbox called `outbox`.
pub async fn find_row(databases: &Databases, kafka: &KafkaOptions, outbox: &str, id: i64) -> Result<Search> {
    let outbox = databases.select(Some(outbox), "outbox")?;
    Ok(search(&[outbox], databases, kafka, rows::Wanted::Row(id)).await)
}

async fn search(
    outboxes: &[Database],
    databases: &Databases,
    kafka: &KafkaOptions,
    wanted: rows::Wanted<'_>,
) -> Search {
    let (mut search, mut pool) = (Search::default(), Pool::default());
    for outbox in outboxes {
        match timed::search(&outbox.name, rows::find(&mut pool, outbox, wanted)).await {
            Ok((events, searched)) => {
                search.events.extend(events);
                search.searched.push(searched);
            }
            Err(problem) => search.problems.push(problem),
        }
    }
    search.events.sort_by_key(|event| (event.matched_by, event.created_at.clone(), event.outbox_id));
    if !search.events.is_empty() {
        let followed = async {
            timed::search("Kafka", records::add(kafka, &mut search)).await?;
            timed::search("consumers", verdicts::add(databases, kafka, &mut search.events)).await
        };
        match followed.await {
            Ok(skipped) => search
                .problems
                .extend(skipped.iter().map(|error| format!("consumers: {}", telemetry::chain(error)))),
            Err(problem) => search.problems.push(problem),
        }
    }
    search
}
