//! The spill: the rows that connector mode writes to its outbox.

use std::collections::HashSet;

use tokio_postgres::Client;
use uuid::Uuid;

use super::state::is_state_readable;
use crate::Error;

/// This key in a row's `headers` shows that its payload is a stored event of connector mode.
pub const SPILLED_HEADER: &str = "outbox-spilled";
/// The aggregate of an event whose key column is missing. Any later event could have the same key, so later events
/// join this aggregate until it is sent.
pub const UNKNOWN_KEY: &str = "(unknown key)";

/// The error message of the commands that need stored rows.
pub const NO_STORED_ROWS: &str = "in connector mode, streamed events have no stored rows";

/// An event to store in the spill.
pub struct SpillRow {
    /// The record's key, or [`UNKNOWN_KEY`].
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The event's UUID, which is the same in a replay.
    pub event_id: Uuid,
    /// The event's type.
    pub event_type: String,
    /// JSON text.
    pub payload: String,
    /// A JSON object that has the key [`SPILLED_HEADER`].
    pub headers: serde_json::Value,
}

/// The unsent rows of the spill.
#[derive(Default)]
pub struct Unsent {
    /// The id of a row that the publish loop can send now. It changes while the loop makes progress.
    pub next_sendable: Option<i64>,
    /// The requested aggregates that wait behind a rejected row.
    pub blocked: HashSet<String>,
    /// Whether [`UNKNOWN_KEY`] has an unsent row.
    pub has_unknown_key: bool,
}

/// Whether the outbox belongs to a connector, and so has no rows for most events. Works on any schema version.
pub async fn is_spill(client: &Client) -> Result<bool, Error> {
    let has_state = "select from outbox_stream where connector is not null";
    Ok(is_state_readable(client).await? && !client.query_typed(has_state, &[]).await?.is_empty())
}

/// Fails unless this role may draw outbox ids, which the other modes do not need.
pub async fn check_spill_grant(client: &Client) -> Result<(), Error> {
    let missing_grant = "
        select format('grant usage on sequence %I.outbox_id_seq to %I;', current_schema, current_user)
         where not has_sequence_privilege(to_regclass('outbox_id_seq'), 'usage')";
    match client.query_typed(missing_grant, &[]).await?.first() {
        Some(row) => Err(super::not_ready("this login cannot spill events", row.try_get::<_, &str>(0)?)),
        None => Ok(()),
    }
}
