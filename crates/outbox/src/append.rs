//! Writing events, in the caller's transaction.

use std::collections::BTreeMap;

use events::{Event, OutboxId, topic};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, Statement};
use serde_json::Value as Json;
use telemetry::{context, spans};
use tracing::{Instrument, Span};
use uuid::Uuid;

use crate::{Error, MAX_PAYLOAD_BYTES};

/// Of names and values; with a payload of [`MAX_PAYLOAD_BYTES`] every broker takes them by default.
const MAX_HEADERS_BYTES: usize = 16_384;

/// An event that is to be published if the transaction commits.
#[derive(Debug, Clone)]
pub struct NewEvent {
    /// Whose event it is: the record's key, and the unit of order.
    pub aggregate_id: String,
    /// Where it goes.
    pub topic: String,
    /// What happened; the `event-type` header.
    pub event_type: String,
    /// What it says.
    pub payload: Json,
    /// Further record headers. What `traceparent` names is the parent of the span that creates the event; the row
    /// carries that span's own context, if `telemetry::init` sends spans anywhere, else the header as it is.
    pub headers: BTreeMap<String, String>,
}

impl NewEvent {
    /// One of Brew's own events, for `topic`, in the trace that `headers` names.
    ///
    /// # Errors
    /// When the event cannot be written as JSON.
    pub fn of(topic: &str, event: &Event, headers: BTreeMap<String, String>) -> Result<Self, Error> {
        Ok(Self {
            aggregate_id: event.order_id().to_string(),
            topic: topic.to_owned(),
            event_type: event.event_type().to_owned(),
            payload: serde_json::to_value(event)?,
            headers,
        })
    }
}

/// Writes one event in `tx` and returns its row's id.
///
/// The caller holds its aggregate's lock by now (its row, `FOR UPDATE`, or an aggregate that is new in this very
/// transaction): then id order is commit order, and events are published in that order. A writer without such a
/// lock calls the SQL function `outbox_append` instead.
///
/// A pool is no transaction:
///
/// ```compile_fail,E0308
/// async fn dual_write(pool: sea_orm::DatabaseConnection, event: outbox::NewEvent) {
///     outbox::append(&pool, event).await.unwrap();
/// }
/// ```
///
/// while a transaction is:
///
/// ```
/// async fn in_step(tx: sea_orm::DatabaseTransaction, event: outbox::NewEvent) {
///     outbox::append(&tx, event).await.unwrap();
/// }
/// ```
///
/// # Errors
/// [`Error::TooLarge`] or [`Error::Invalid`], before anything is written. The database's; the transaction can then only
/// be rolled back.
/// Cancelling leaves it in an unknown state: drop it.
pub async fn append(tx: &DatabaseTransaction, event: NewEvent) -> Result<OutboxId, Error> {
    let ids = append_all(tx, vec![event]).await?;
    ids.first().copied().ok_or_else(|| sea_orm::DbErr::RecordNotInserted.into())
}

/// Writes many events in `tx`, in their order, with one statement, and returns their rows' ids. The same
/// contract as [`append`].
///
/// # Errors
/// As [`append`].
pub async fn append_all(tx: &DatabaseTransaction, events: Vec<NewEvent>) -> Result<Vec<OutboxId>, Error> {
    if events.is_empty() {
        return Ok(Vec::new());
    }
    let mut columns: [Vec<String>; 5] = Default::default();
    let event_ids: Vec<Uuid> = events.iter().map(|_| Uuid::new_v4()).collect();
    let mut spans: Vec<Span> = Vec::new();
    for (mut event, event_id) in events.into_iter().zip(&event_ids) {
        check(&event)?;
        if spans::on() {
            let span =
                spans::create(&event.topic, &event.aggregate_id, &event_id.to_string(), &event.headers);
            event.headers.extend(context::of(&span));
            spans.push(span);
        }
        let [aggregates, topics, types, payloads, headers] = &mut columns;
        aggregates.push(event.aggregate_id);
        topics.push(event.topic);
        types.push(event.event_type);
        // Not `to_string()`, which goes through a formatter, twice as slow.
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
    let insert =
        spans.first().map_or_else(Span::none, |span| span.in_scope(|| spans::statement("INSERT", "outbox")));
    let rows = tx.query_all_raw(statement).instrument(insert).await?;
    rows.iter().map(|row| Ok(OutboxId(row.try_get_by_index(0)?))).collect()
}

/// What `outbox_append` asks in SQL, and who reads the envelope.
fn check(event: &NewEvent) -> Result<(), Error> {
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
