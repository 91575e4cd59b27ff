//! The events of connector mode. Their records hold final bytes, to which the relay adds nothing.

use std::{collections::BTreeMap, fmt::Debug, panic::RefUnwindSafe};

use base64::{Engine, prelude::BASE64_STANDARD};
use messaging::{Headers, Record};
use outbox::{PendingRow, connector::SourceRow};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use uuid::Uuid;

/// The topic of a row that cannot be mapped. The publish loop parks the row, because the name is invalid.
pub(super) const UNMAPPED_TOPIC: &str = "(unmapped)";

/// Maps a row of a captured table to its event.
pub trait Router: Debug + Send + Sync + RefUnwindSafe {
    /// The result must depend only on `row`, so that a replay sends the same record.
    fn route(&self, row: &SourceRow<'_>) -> Event;
}

/// One inserted row, after mapping.
#[derive(Debug)]
pub struct Event {
    /// The same on every replay.
    pub id: Uuid,
    /// The events of one aggregate stay in order. At most 255 characters.
    pub aggregate_id: String,
    /// Shown to operators. At most 255 characters.
    pub event_type: String,
    /// When the row's transaction committed.
    pub committed_at: OffsetDateTime,
    /// The record, or why the row cannot be mapped.
    pub record: Result<RawRecord, String>,
}

/// A Kafka record. A null key or value is `None`.
#[derive(Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "these are Kafka's own terms")]
pub struct RawRecord {
    pub topic: String,
    pub key: Option<Data>,
    pub value: Option<Data>,
    pub headers: Vec<RawHeader>,
    pub timestamp_ms: i64,
}

/// A header of a [`RawRecord`].
#[derive(Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "these are Kafka's own terms")]
pub struct RawHeader {
    pub name: String,
    pub value: Option<Data>,
}

/// Any bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(into = "StoredData", try_from = "StoredData")]
pub struct Data(pub Vec<u8>);

/// Only ASCII without NUL can be stored as text in a database of any encoding.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredData {
    Ascii(String),
    Encoded { base64: String },
}

impl From<Data> for StoredData {
    fn from(Data(bytes): Data) -> Self {
        match bytes.is_ascii() && !bytes.contains(&0) {
            true => Self::Ascii(String::from_utf8_lossy(&bytes).into_owned()),
            false => Self::Encoded { base64: BASE64_STANDARD.encode(bytes) },
        }
    }
}

impl TryFrom<StoredData> for Data {
    type Error = base64::DecodeError;

    fn try_from(stored: StoredData) -> Result<Self, Self::Error> {
        match stored {
            StoredData::Ascii(text) => Ok(Self(text.into_bytes())),
            StoredData::Encoded { base64 } => BASE64_STANDARD.decode(base64).map(Self),
        }
    }
}

impl RawRecord {
    /// If the key is null, `event_id` chooses the partition.
    pub(super) fn for_producer<'a>(&'a self, event_id: &'a Uuid) -> Record<'a> {
        let bytes = |data: &'a Option<Data>| data.as_ref().map(|data| data.0.as_slice());
        let headers = self
            .headers
            .iter()
            .fold(Headers::default(), |all, one| all.with_nullable(&one.name, bytes(&one.value)));
        Record {
            topic: &self.topic,
            key: bytes(&self.key).unwrap_or(event_id.as_bytes()),
            payload: bytes(&self.value).unwrap_or_default(),
            headers,
            has_null_key: self.key.is_none(),
            has_null_value: self.value.is_none(),
            partition: None,
            timestamp_ms: Some(self.timestamp_ms),
        }
    }
}

impl Event {
    pub(super) fn topic(&self) -> &str {
        self.record.as_ref().map_or(UNMAPPED_TOPIC, |record| &record.topic)
    }

    /// The headers from which the relay's span continues the writer's trace.
    pub(super) fn trace_context(&self) -> BTreeMap<String, String> {
        let headers = self.record.iter().flat_map(|record| &record.headers);
        let context = headers.filter(|header| ["traceparent", "tracestate"].contains(&header.name.as_str()));
        context
            .filter_map(|header| match header.value.clone()?.into() {
                StoredData::Ascii(text) => Some((header.name.clone(), text)),
                StoredData::Encoded { .. } => None,
            })
            .collect()
    }

    /// Describes the event for metrics and spans. A streamed event has no outbox id.
    pub(super) fn as_row(&self) -> PendingRow<'_> {
        PendingRow {
            id: 0,
            created_at: self.committed_at,
            aggregate_id: &self.aggregate_id,
            topic: self.topic(),
            payload: "",
            event_id: self.id,
            event_type: &self.event_type,
            source: "",
            headers: self.trace_context(),
            blocked: None,
        }
    }
}
