//! Follows events from their outbox rows through Kafka to each consumer.
//!
//! The outbox has no full index on the aggregate id or the event id, because such an index would slow down every
//! insert. A search therefore scans a limited range of the newest rows, and reports which range it scanned.

mod records;
mod rows;
mod verdicts;

use std::time::Duration;

use messaging::KafkaOptions;
use serde::Serialize;
use uuid::Uuid;

use crate::{Database, Databases, Error, Pool, Result, consumers::results::ConsumerResult};

/// How many of each outbox's newest rows are searched by default.
pub const DEFAULT_DEPTH: u32 = 100_000;
/// The timeout for each step of a search: reading the outbox rows, the Kafka records and the inboxes.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The result of [`find`].
#[derive(Default, Serialize)]
pub struct Search {
    /// The matching events, oldest first.
    pub events: Vec<Event>,
    /// A description of each range of ids or offsets that was read.
    pub searched: Vec<String>,
    /// An error message for each database or Kafka cluster that could not be read.
    pub problems: Vec<String>,
}

/// An outbox row, with its Kafka records and its outcome at each consumer.
#[derive(Serialize)]
pub struct Event {
    /// The outbox that holds the row.
    pub outbox: String,
    /// The row's id.
    pub outbox_id: i64,
    /// The event id, which is the same in every copy of the event.
    pub event_id: Uuid,
    /// The Kafka key.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The event type, for example `order.created`.
    pub event_type: String,
    /// The creation time, in RFC 3339 and UTC.
    pub created_at: String,
    /// The row's state: `pending`, `retrying`, `blocked`, `published`, `parked` or `discarded`.
    pub state: &'static str,
    /// In the state `blocked`, the earlier row of the same aggregate that must be published first.
    pub blocked_by: Option<i64>,
    /// The number of attempts that Kafka or the publisher has refused.
    pub attempts: i32,
    /// Why the last of those attempts failed.
    pub last_error: Option<String>,
    /// `json`, `binary` or `tombstone`. A binary payload is stored as a JSON string in Base64.
    pub payload_kind: &'static str,
    /// Why the row is not published yet.
    pub waits_because: Option<String>,
    /// The payload as JSON, truncated to 10,000 characters.
    pub payload: String,
    /// The headers as JSON, truncated to 10,000 characters.
    pub headers: String,
    /// The trace id, if the event's trace is sampled.
    pub trace_id: Option<String>,
    /// The position of each of the event's Kafka records, as `topic/partition/offset`. All but the first are
    /// duplicates.
    pub records: Vec<String>,
    /// The outcome at each consumer of the topic.
    pub verdicts: Vec<Verdict>,
    /// The same outcomes, with the states and the targets of the other commands.
    #[serde(skip)]
    #[doc(hidden)]
    pub results: Vec<ConsumerResult>,
    /// The row's publish time. For an unpublished row, this is the creation time.
    #[serde(skip)]
    unix_ms: i64,
}

/// The outcome of an event at one consumer.
#[derive(Serialize)]
pub struct Verdict {
    /// The consumer's name.
    pub consumer: String,
    /// What the consumer did with the event: `applied`, `discarded`, `dead-lettered` or `not applied`. The inbox has
    /// both applied and discarded events, and telling them apart needs the position of the event's Kafka record. The
    /// outcome is `applied or discarded` if an operator discarded a record that the search did not find, at the time
    /// when this event entered the inbox. A receiver's event can also be `waiting` or `skipped`.
    pub outcome: &'static str,
    /// Why the consumer dead-lettered the event, or why the event is waiting or was skipped.
    pub reason: Option<String>,
}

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
        match with_timeout(&outbox.name, rows::find(&mut pool, outbox, wanted)).await {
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
            with_timeout("Kafka", records::add(kafka, &mut search)).await?;
            with_timeout("consumers", verdicts::add(databases, kafka, &mut search.events)).await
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

/// Runs `work` with a timeout. The error message starts with `name`.
pub(crate) async fn with_timeout<T>(name: &str, work: impl Future<Output = Result<T>>) -> Result<T, String> {
    let done = tokio::time::timeout(TIMEOUT, work)
        .await
        .map_err(|_| format!("{name}: no answer within {TIMEOUT:?}"))?;
    done.map_err(|error| format!("{name}: {}", telemetry::chain(&error)))
}
