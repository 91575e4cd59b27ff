//! Converts outbox rows to Kafka records.

use base64::{Engine, prelude::BASE64_STANDARD};
use events::header;
use messaging::{Headers, Record};
use outbox::PendingRow;
use serde::{Deserialize, Deserializer};
use time::format_description::well_known::Rfc3339;

/// The SQL function `outbox_append_bytes` adds this key to a row's `headers`, to show that the payload is binary.
const BINARY_CONTENT_TYPE: &str = "outbox-binary-content-type";

/// The SQL functions for follow-ups add this key to a row's `headers`. Only `brewctl outbox find` reads it.
const CAUSE: &str = "outbox-cause";

/// The relay ignores these names in a row's `headers` column. The first two only describe the row, and an event's
/// identity comes only from the row's columns.
const RESERVED: [&str; 9] = [
    BINARY_CONTENT_TYPE,
    CAUSE,
    header::OUTBOX_ID,
    header::AGGREGATE_ID,
    header::OUTBOX_SOURCE,
    header::EVENT_ID,
    header::EVENT_TYPE,
    header::CONTENT_TYPE,
    header::AFTER,
];

/// The headers that a relay writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordFormat {
    /// Brew's own headers.
    #[default]
    Brew,
    /// Brew's own headers, plus the CloudEvents headers. These follow the binary content mode of the CloudEvents Kafka
    /// binding.
    CloudEvents,
}

impl RecordFormat {
    /// Reads the setting `relay.cloudevents`.
    pub(crate) fn from_flag<'de, D: Deserializer<'de>>(flag: D) -> Result<Self, D::Error> {
        Ok(if bool::deserialize(flag)? { Self::CloudEvents } else { Self::Brew })
    }
}

/// The payload of a row from `outbox_append_bytes`.
struct Binary<'c> {
    content_type: &'c str,
    /// The decoded payload, or `None` for a tombstone.
    bytes: Option<Vec<u8>>,
}

/// Rows with their binary payloads decoded.
pub(crate) struct Decoded<'c>(Vec<(&'c PendingRow<'c>, Option<Binary<'c>>)>);

impl<'c> Decoded<'c> {
    pub(crate) fn new(rows: &'c [PendingRow<'c>]) -> Self {
        Self(rows.iter().map(|row| (row, binary(row))).collect())
    }

    pub(crate) fn records(&self, format: RecordFormat) -> Vec<Record<'_>> {
        self.0.iter().map(|(row, binary)| record(row, binary.as_ref(), format)).collect()
    }
}

/// Decodes a binary payload. Returns `None` for a row that is sent as JSON.
fn binary<'c>(row: &'c PendingRow<'c>) -> Option<Binary<'c>> {
    let content_type = row.headers.get(BINARY_CONTENT_TYPE)?;
    let bytes = match row.payload {
        "null" => None,
        text => Some(BASE64_STANDARD.decode(text.strip_prefix('"')?.strip_suffix('"')?).ok()?),
    };
    Some(Binary { content_type, bytes })
}

fn record<'c>(row: &'c PendingRow<'c>, binary: Option<&'c Binary<'c>>, format: RecordFormat) -> Record<'c> {
    let mut event_id = [0; 36];
    let event_id: &str = row.event_id.hyphenated().encode_lower(&mut event_id);
    let headers = Headers::default()
        .with(header::OUTBOX_ID, row.id.to_string())
        .with(header::AGGREGATE_ID, row.aggregate_id)
        .with(header::OUTBOX_SOURCE, row.source)
        .with(header::EVENT_ID, event_id)
        .with(header::EVENT_TYPE, row.event_type)
        .with(header::CONTENT_TYPE, binary.map_or(header::JSON, |binary| binary.content_type));
    let (payload, headers) = match binary.map(|binary| binary.bytes.as_deref()) {
        None => (row.payload.as_bytes(), headers),
        Some(Some(bytes)) => (bytes, headers),
        Some(None) => (&[][..], headers.with(header::TOMBSTONE, "true")),
    };
    let created_at = row.created_at.format(&Rfc3339).unwrap_or_default();
    let cloud_events = [
        ("ce_specversion", "1.0"),
        (header::CLOUDEVENTS_ID, event_id),
        (header::CLOUDEVENTS_SOURCE, row.source),
        (header::CLOUDEVENTS_TYPE, row.event_type),
        ("ce_subject", row.aggregate_id),
        ("ce_time", &created_at),
    ];
    // Add the creation time, and the CloudEvents headers if `format` asks for them. Omit headers with an empty value.
    // If the writer has set a header of the same name, the writer's value wins.
    let headers = [(header::CREATED_AT, created_at.as_str())]
        .into_iter()
        .chain(cloud_events.into_iter().filter(|_| format == RecordFormat::CloudEvents))
        .filter(|(name, value)| !value.is_empty() && !row.headers.contains_key(*name))
        .fold(headers, |headers, (name, value)| headers.with(name, value));
    let further = row.headers.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()));
    let headers = further.fold(headers, |headers, (name, value)| headers.with(name, value));

    let is_tombstone = binary.is_some_and(|binary| binary.bytes.is_none())
        || (payload.is_empty() && row.headers.contains_key(header::TOMBSTONE));
    Record {
        has_null_value: is_tombstone,
        ..Record::new(row.topic, row.aggregate_id.as_bytes(), payload, headers)
    }
}
