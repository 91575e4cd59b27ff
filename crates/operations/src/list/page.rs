//! The result of a listing.

use serde::Serialize;
use utoipa::ToSchema;

use crate::consumers::{ConsumerResult, EventIds};

/// One page of events.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = EventPage)]
pub struct Page {
    /// The matching events, newest first.
    pub events: Vec<Row>,
    /// The cursor of the next page, or null if there are no older rows.
    pub next_cursor: Option<String>,
    /// A description of the ids that were read in each outbox.
    pub searched: Vec<String>,
    /// An error message for each outbox that could not be read. The next page tries that outbox again.
    pub problems: Vec<String>,
}

/// An outbox row.
#[derive(Serialize, ToSchema)]
#[schema(as = Event)]
pub struct Row {
    /// The outbox that holds the row.
    pub outbox: String,
    /// The row's id.
    pub outbox_id: i64,
    /// The event id, which is the same in every copy of the event.
    pub event_id: String,
    /// The Kafka key.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The event type.
    pub event_type: String,
    /// The creation time, in RFC 3339 and UTC.
    pub created_at: String,
    /// `pending`, `retrying`, `blocked`, `parked`, `discarded` or `published`.
    pub state: String,
    /// In the state `blocked`, the earlier row of the same aggregate that must be published first.
    pub blocked_by: Option<i64>,
    /// `json`, `binary` or `tombstone`.
    pub payload_kind: &'static str,
    /// The first 200 characters of the payload as JSON. A binary payload is a string in Base64.
    pub payload_preview: String,
    /// The values by which a consumer can know the event.
    #[serde(skip)]
    pub ids: EventIds,
    /// Only the console's Events page fills this in.
    #[serde(skip)]
    pub results: Vec<ConsumerResult>,
}

/// Distinguishes JSON, binary payloads and tombstones. `json` is the start of the stored payload.
pub(crate) fn payload_kind(is_binary: bool, json: &str) -> &'static str {
    match (is_binary, json) {
        (false, _) => "json",
        (true, "null") => "tombstone",
        (true, _) => "binary",
    }
}
