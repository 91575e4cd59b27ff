//! Schedules an event for later, and cancels it, in the caller's transaction.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{
    Event, Parameter, Transaction,
    append::{Functions, qualified},
};

const SCHEDULE: Functions = Functions {
    json: "outbox_schedule",
    bytes: "outbox_schedule_bytes",
    follow_up: "outbox_schedule_follow_up",
};

/// When a scheduled event is due. The database's clock decides.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Due {
    /// This long after the start of the transaction.
    After(Duration),
    /// At this time. A time in the past is due at once.
    At(SystemTime),
}

/// Schedules `event` under `key`, or replaces the waiting event with that key. Like [`append`](crate::append), this
/// locks the aggregate until `tx` ends.
///
/// ```
/// use std::time::Duration;
///
/// use brew_outbox::{Due, Event, cancel, schedule};
///
/// async fn remind(tx: &tokio_postgres::Transaction<'_>) -> Result<(), Box<dyn std::error::Error>> {
///     let event = Event::json("orders", "order-42", &())?.event_type("order.expired");
///     schedule(tx, "expire:order-42", Due::After(Duration::from_secs(900)), event).await?;
///     assert!(cancel(tx, "expire:order-42").await?);
///     Ok(())
/// }
/// ```
///
/// # Errors
/// Returns the database driver's error. If the key or a field of the event is invalid, the message names it.
pub async fn schedule<T: Transaction>(tx: T, key: &str, due: Due, event: Event) -> Result<(), T::Error> {
    let (base, offset) = match due {
        Due::After(delay) => ("now()", delay),
        Due::At(time) => ("to_timestamp(0)", time.duration_since(UNIX_EPOCH).unwrap_or_default()),
    };
    let leading = format!("$1, {base} + $2::float8 * interval '1 second', ");

    let mut parameters = vec![Parameter::text(key), Parameter::text(offset.as_secs_f64().to_string())];
    let call = event.into_call(&SCHEDULE, &leading, &mut parameters);
    tx.query_id(format!("select count(*) from {call}"), parameters).await.map(drop)
}

/// Cancels the waiting event with `key`. If this returns true and `tx` commits, the event is never published.
///
/// False means that the snapshot of `tx` has no such timer. A timer that commits after that snapshot still fires.
///
/// Cancelling locks the timer's aggregate. Lock the business row first, or `tx` can deadlock with another writer.
///
/// # Errors
/// Returns the database driver's error.
pub async fn cancel<T: Transaction>(tx: T, key: &str) -> Result<bool, T::Error> {
    run_cancel(tx, None, key).await
}

/// Does the same as [`cancel`], for an outbox whose schema is not in the connection's `search_path`.
///
/// # Errors
/// Returns the database driver's error.
pub async fn cancel_in_schema<T: Transaction>(tx: T, schema: &str, key: &str) -> Result<bool, T::Error> {
    run_cancel(tx, Some(schema), key).await
}

async fn run_cancel<T: Transaction>(tx: T, schema: Option<&str>, key: &str) -> Result<bool, T::Error> {
    let sql = format!("select {}($1)::integer::bigint", qualified(schema, "outbox_cancel"));
    Ok(tx.query_id(sql, vec![Parameter::text(key)]).await? == 1)
}
