//! Builds the statements and reads the rows that the three services have in common.

use std::collections::BTreeMap;

use brew_outbox::NewEvent;
use events::{Event, IdError, OrderId};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement, Value};

/// Builds the outbox row for one of the shop's events. `trace` holds the W3C trace context of the request or earlier
/// event that caused `event`.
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

/// Runs a query for one duration in seconds. Returns 0 if it has no row.
pub async fn query_seconds(db: &DatabaseConnection, sql: &str) -> Result<f64, DbErr> {
    db.query_one_raw(statement(sql, [])).await?.map_or(Ok(0.0), |row| row.try_get_by_index(0))
}

/// Parses an order id that is stored as text, such as `order-1`.
pub fn parse_order_id(text: &str) -> Result<OrderId, DbErr> {
    text.parse().map_err(|error: IdError| DbErr::Type(error.to_string()))
}
