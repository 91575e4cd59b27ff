//! Builds the rows and statements that all three services store.

use std::collections::BTreeMap;

use brew_outbox::NewEvent;
use events::Event;
use sea_orm::{DbBackend, Statement, Value};

/// Builds the outbox row for one of the shop's events. `trace` holds the W3C trace context of the request or earlier
/// event that caused `event`.
///
/// # Errors
/// Returns an error if the event cannot be serialized as JSON.
pub fn outbox_row(
    topic: &str,
    event: &Event,
    trace: BTreeMap<String, String>,
) -> Result<NewEvent, outbox::Error> {
    Ok(NewEvent {
        aggregate_id: event.order_id().to_string(),
        topic: topic.to_owned(),
        event_type: event.event_type().to_owned(),
        payload: serde_json::to_value(event)?,
        headers: trace,
    })
}

/// Builds a statement from SQL. Use it where an entity query would be longer, for example to write a whole batch.
pub fn statement(sql: &str, values: impl IntoIterator<Item = Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Postgres, sql, values)
}
