//! Appends events in the caller's transaction.

use std::collections::BTreeMap;

use database::TracedStatement;
use events::{OutboxId, topic};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, Statement};
use serde_json::Value as Json;
use telemetry::{context, spans};
use tracing::Span;
use uuid::Uuid;

use crate::{Error, MAX_PAYLOAD_BYTES};

/// The limit on the total size of an event's header names and values. This limit plus [`MAX_PAYLOAD_BYTES`] stays below
/// the default of the broker's `message.max.bytes`, which is about 1 MB.
const MAX_HEADERS_BYTES: usize = 16_384;

/// An event to publish if the transaction commits.
#[derive(Debug, Clone)]
pub struct NewEvent {
    /// The id of the event's aggregate, which becomes the record key. Events of one aggregate are published in order.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The value of the `event-type` header.
    pub event_type: String,
    /// The record's value.
    pub payload: Json,
    /// Additional record headers.
    ///
    /// If `telemetry::init` has enabled span export, each appended event gets a new span. The `traceparent` header
    /// identifies that span's parent. The new span's context then replaces the header's value. Without span export, the
    /// header is stored unchanged.
    pub headers: BTreeMap<String, String>,
}

/// Inserts `events` in `tx` with one statement, and returns their row ids in the same order.
///
/// **This function takes no advisory lock. The caller must already hold the lock of each event's aggregate.** That is
/// usually a `FOR UPDATE` lock on the aggregate's row. An aggregate that `tx` itself has created counts as locked.
/// The lock makes id order equal commit order. Without it, concurrent writers' events may be published out of order.
///
/// A caller that holds no such lock must use `brew_outbox::append` or the SQL function `outbox_append`. Both take an
/// advisory lock on the aggregate.
///
/// Passing a connection pool does not compile, because the event would commit separately from the business change:
///
/// ```compile_fail,E0308
/// async fn dual_write(pool: sea_orm::DatabaseConnection, event: outbox::NewEvent) {
///     outbox::append_already_locked(&pool, vec![event]).await.unwrap();
/// }
/// ```
///
/// A transaction is accepted:
///
/// ```
/// async fn atomic_write(tx: sea_orm::DatabaseTransaction, event: outbox::NewEvent) {
///     outbox::append_already_locked(&tx, vec![event]).await.unwrap();
/// }
/// ```
///
/// # Errors
/// Returns [`Error::TooLarge`] or [`Error::Invalid`] before anything is written. Returns [`Error::Append`] if the
/// insert fails, and `tx` can then only be rolled back. If this future is cancelled, the state of `tx` is unknown, so
/// drop `tx`.
pub async fn append_already_locked(
    tx: &DatabaseTransaction,
    events: Vec<NewEvent>,
) -> Result<Vec<OutboxId>, Error> {
    Ok(append_with_spans(tx, events).await?.ids)
}

/// The result of [`append_with_spans`], in the order of its events.
#[derive(Default)]
pub struct Appended {
    ids: Vec<OutboxId>,
    /// The events' `create` spans. The list is empty unless spans are exported.
    pub spans: Vec<Span>,
}

/// Does the work of [`append_already_locked`], and lets the caller add attributes to the events' spans.
pub async fn append_with_spans(tx: &DatabaseTransaction, events: Vec<NewEvent>) -> Result<Appended, Error> {
    if events.is_empty() {
        return Ok(Appended::default());
    }

    let mut columns: [Vec<String>; 5] = Default::default();
    let event_ids: Vec<Uuid> = events.iter().map(|_| Uuid::now_v7()).collect();
    let mut spans: Vec<Span> = Vec::new();
    for (mut event, event_id) in events.into_iter().zip(&event_ids) {
        validate(&event)?;
        if spans::enabled() {
            let span =
                spans::create(&event.topic, &event.aggregate_id, &event_id.to_string(), &event.headers);
            spans::record_event_type(&span, &event.event_type);
            event.headers.extend(context::of(&span));
            spans.push(span);
        }
        let [aggregates, topics, types, payloads, headers] = &mut columns;
        aggregates.push(event.aggregate_id);
        topics.push(event.topic);
        types.push(event.event_type);
        // Use `serde_json::to_string`, because `Value::to_string` goes through a formatter and takes twice as long.
        let payload = serde_json::to_string(&event.payload)?;
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(Error::TooLarge { bytes: payload.len(), limit: MAX_PAYLOAD_BYTES });
        }
        payloads.push(payload);
        headers.push(serde_json::to_string(&event.headers)?);
    }

    let [aggregates, topics, types, payloads, headers] = columns.map(Into::into);
    let values: [sea_orm::Value; 6] = [aggregates, topics, types, payloads, headers, event_ids.into()];
    let statement =
        Statement::from_sql_and_values(DbBackend::Postgres, include_str!("../sql/append.sql"), values);
    let parent = spans.first().cloned().unwrap_or_else(Span::none);
    let rows = parent.in_scope(|| tx.query_all_raw(statement).traced("INSERT", "outbox")).await?;

    let ids = rows.iter().map(|row| row.try_get_by_index(0).map(OutboxId)).collect::<Result<_, _>>()?;
    Ok(Appended { ids, spans })
}

/// Checks `event` against the rules of the SQL function `outbox_append`, and against the size limits that consumers
/// apply to record headers.
fn validate(event: &NewEvent) -> Result<(), Error> {
    let headers: usize = event.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let rules = [
        ((1..=255).contains(&event.aggregate_id.chars().count()), "aggregate_id", "have 1 to 255 characters"),
        (topic::is_name(&event.topic), "topic", "be 1 to 249 of a-z, A-Z, 0-9, dot, underscore and hyphen"),
        ((1..=1024).contains(&event.event_type.len()), "event_type", "have 1 to 1024 bytes"),
        (headers <= MAX_HEADERS_BYTES, "headers", "have at most 16384 bytes in total"),
    ];
    let broken = rules.into_iter().find(|(holds, ..)| !holds);
    broken.map_or(Ok(()), |(_, field, rule)| Err(Error::Invalid { field, rule }))
}
