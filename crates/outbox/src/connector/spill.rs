//! The rows that connector mode writes to its outbox, and what it reads back about them.

use std::collections::HashSet;

use tokio_postgres::Client;
use uuid::Uuid;

use crate::Error;

/// This key in a row's `headers` shows that its payload is a stored event of connector mode.
pub const SPILLED_HEADER: &str = "outbox-spilled";
/// The aggregate of an event whose key column is missing. Any later event could have the same key, so later events
/// join this aggregate until it is sent.
pub const UNKNOWN_KEY: &str = "(unknown key)";

/// What the commands that need stored rows say.
pub const NO_STORED_ROWS: &str = "in connector mode, streamed events have no stored rows";

pub struct SpillRow {
    pub aggregate_id: String,
    pub topic: String,
    pub event_id: Uuid,
    pub event_type: String,
    /// JSON text.
    pub payload: String,
    pub headers: serde_json::Value,
}

/// The unsent rows of the spill.
#[derive(Default)]
pub struct Unsent {
    /// The id of a row that the publish loop can send now. It changes while the loop makes progress.
    pub next_sendable: Option<i64>,
    /// Those of the requested aggregates that wait behind a rejected row.
    pub blocked: HashSet<String>,
    /// Whether [`UNKNOWN_KEY`] has an unsent row.
    pub has_unknown_key: bool,
}

/// Whether the outbox belongs to a connector, and so has no rows for most events.
pub async fn is_spill(client: &Client) -> Result<bool, Error> {
    Ok(super::state::State::load(client).await?.is_some())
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
