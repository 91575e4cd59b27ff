//! The result of a search.

use std::time::SystemTime;

use outbox::kafka::StoredTopic;
use serde::{Serialize, Serializer};
use uuid::Uuid;

use super::Conflict;
use crate::{
    consumers::{ConsumerResult, EventState},
    value_digest::ValueDigest,
};

/// The result of [`find`](super::find).
#[derive(Default, Serialize)]
pub struct Search {
    /// The matching events, grouped by [`Match`] and oldest first.
    pub events: Vec<Event>,
    /// A description of each range of ids or offsets that was read.
    pub searched: Vec<String>,
    /// An error message for each database or Kafka cluster that could not be read.
    pub problems: Vec<String>,
}

/// Which of a row's values equals the searched text. If several do, the first counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Match {
    /// The aggregate id.
    Key,
    /// The event id.
    EventId,
    /// The outbox id.
    RowId,
}

impl Match {
    /// The words that the console and the commands show.
    pub fn label(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::EventId => "event id",
            Self::RowId => "row id",
        }
    }
}

/// The first two arguments of the call that wrote a follow-up.
#[derive(Serialize)]
pub struct Cause {
    /// The consumer that wrote the follow-up.
    pub consumer: String,
    /// The id of the event that the consumer was applying.
    pub id: String,
}

/// An outbox row, with its Kafka records and its outcome at each consumer.
#[derive(Serialize)]
pub struct Event {
    /// Why the search has found the row.
    pub matched_by: Match,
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
    /// The cause of a follow-up.
    pub cause: Option<Cause>,
    /// The other payloads that have the same event id.
    pub conflicts: Vec<Conflict>,
    /// The trace id, if the event's trace is sampled.
    pub trace_id: Option<String>,
    /// The position of each of the event's Kafka records, as `topic/partition/offset`. All but one are
    /// duplicates.
    pub records: Vec<String>,
    /// The outcome at each consumer of the topic.
    #[serde(rename = "verdicts", serialize_with = "as_verdicts")]
    pub results: Vec<ConsumerResult>,
    /// The row's publish time. For an unpublished row, this is the creation time.
    #[serde(skip)]
    pub(super) unix_ms: i64,
    /// The earliest creation time of a row or a record with this id and this payload.
    #[serde(skip)]
    pub(super) first_written: SystemTime,
    /// `None` if the row cannot be read.
    #[serde(skip)]
    pub(super) digest: Option<ValueDigest>,
    /// The topic's layout in the row's outbox.
    #[serde(skip)]
    pub(super) layout: Option<StoredTopic>,
}

/// The outcome of an event at one consumer, in the words that docs/operations/console.md gives for a search's JSON.
#[derive(Serialize)]
struct Verdict<'a> {
    consumer: &'a str,
    outcome: &'static str,
    reason: Option<&'a str>,
    applied_at: Option<String>,
}

fn as_verdicts<S: Serializer>(results: &[ConsumerResult], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(results.iter().map(|result| {
        let outcome = match result.state {
            _ if result.has_dead_letter => "dead-lettered",
            EventState::Queued | EventState::Retrying | EventState::Parked => "waiting",
            EventState::Missing => "dead-lettered",
            EventState::Skipped => "skipped",
            state => state.label(),
        };
        Verdict {
            consumer: &result.consumer,
            outcome,
            reason: result.reason.as_deref(),
            applied_at: result.applied_at(),
        }
    }))
}
