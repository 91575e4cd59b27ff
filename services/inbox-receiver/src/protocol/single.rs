//! Builds a request's headers by the CloudEvents HTTP binding, in binary content mode.

use std::collections::BTreeMap;

use events::{Envelope, header};
use messaging::Received;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde::{Serialize, de::IgnoredAny};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

/// The binding encodes these characters, and every byte outside ASCII.
pub(super) const IN_VALUE: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Common servers refuse a request with more than 8 KB of headers, or with more than 100 of them.
const MAX_HEADER_BYTES: usize = 6000;
const MAX_HEADERS: usize = 64;
const MAX_ATTRIBUTE_BYTES: usize = 512;
/// The receiver sets these attributes itself.
const OWN_ATTRIBUTES: [&str; 9] =
    ["specversion", "id", "source", "type", "subject", "time", "tombstone", "datacontenttype", "data"];

#[derive(Default)]
struct Headers {
    map: HeaderMap,
    bytes: usize,
    omitted: usize,
}

impl Headers {
    fn add(&mut self, name: &str, value: &str) {
        let bytes = self.bytes + name.len() + value.len();
        match (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            (Ok(name), Ok(value)) if bytes <= MAX_HEADER_BYTES && self.map.len() < MAX_HEADERS => {
                self.map.append(name, value);
                self.bytes = bytes;
            }
            _ => self.omitted += 1,
        }
    }

    fn add_encoded(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.add(name, &percent_encode(value.as_ref(), IN_VALUE).to_string());
    }
}

/// The attributes that a single request and a batch have in common.
#[derive(Serialize)]
pub struct Attributes<'a> {
    specversion: &'static str,
    id: Uuid,
    source: &'a str,
    /// The event's type.
    #[serde(rename = "type")]
    pub kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    /// `None` for a tombstone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) datacontenttype: Option<&'a str>,
}

impl<'a> Attributes<'a> {
    /// Reads the attributes from the headers of `record`.
    #[must_use]
    pub fn of(record: &'a Received, envelope: &Envelope) -> Self {
        let attribute = |names: [&str; 2]| {
            let mut values = names.into_iter().filter_map(|name| record.header(name));
            values.find(|value| (1..=MAX_ATTRIBUTE_BYTES).contains(&value.len()))
        };
        let time = attribute(["ce_time", header::CREATED_AT])
            .and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok());

        Self {
            specversion: "1.0",
            id: envelope.event_id.0,
            source: attribute([header::CLOUDEVENTS_SOURCE, header::OUTBOX_SOURCE]).unwrap_or(&record.topic),
            kind: attribute([header::CLOUDEVENTS_TYPE, header::EVENT_TYPE]).unwrap_or("unknown"),
            subject: record.aggregate(),
            time: time.and_then(|time| time.format(&Rfc3339).ok()),
            datacontenttype: (!record.has_null_value).then(|| content_type(record)),
        }
    }
}

/// The request's body is the record's value.
#[must_use]
pub fn headers(record: &Received, envelope: &Envelope) -> HeaderMap {
    let attributes = Attributes::of(record, envelope);
    let mut headers = Headers::default();
    headers.add("ce-specversion", attributes.specversion);
    headers.add("ce-id", &attributes.id.to_string());
    headers.add_encoded("ce-source", attributes.source);
    headers.add_encoded("ce-type", attributes.kind);
    match attributes.datacontenttype {
        None => headers.add("ce-tombstone", "true"),
        Some(content_type) => headers.add("content-type", content_type),
    }
    if let Some(key) = attributes.subject {
        headers.add_encoded("ce-subject", key);
    }
    if let Some(time) = attributes.time {
        headers.add("ce-time", &time);
    }

    envelope.trace.iter().for_each(|(name, value)| headers.add(name, value));
    headers.add("kafka-position", &record.place().to_string());
    if !record.has_null_key {
        headers.add_encoded("kafka-key", &record.key);
    }
    // The prefix keeps a producer from setting an HTTP header, such as Authorization.
    for (name, value) in record.header_pairs() {
        headers.add_encoded(&format!("kafka-header-{}", percent_encode(name.as_bytes(), IN_NAME)), value);
    }
    for (name, value) in other_attributes(record) {
        headers.add_encoded(&format!("ce-{name}"), value);
    }
    if headers.omitted > 0 {
        headers.map.insert("kafka-headers-omitted", headers.omitted.into());
    }

    // Flask, gunicorn and nginx drop names with an underscore. The alias has its own prefix, because other WSGI servers
    // would join the values of two names that differ only in `_` and `-`. Aliases come last, so they displace nothing.
    for (name, value) in record.header_pairs().filter(|(name, _)| name.contains('_')) {
        let alias = name.replace('_', "-");
        headers.add_encoded(&format!("kafka-alias-{}", percent_encode(alias.as_bytes(), IN_NAME)), value);
    }
    headers.map
}

/// The record's `dataschema` and extensions, by their CloudEvents names.
pub(super) fn other_attributes(record: &Received) -> BTreeMap<&str, &str> {
    let is_valid = |name: &&str| {
        !name.is_empty()
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'))
            && !OWN_ATTRIBUTES.contains(name)
    };
    let attribute = |(name, value)| {
        let name = str::strip_prefix(name, "ce_").filter(is_valid)?;
        Some((name, str::from_utf8(value).ok().filter(|text| !text.is_empty())?))
    };
    record.header_pairs().filter_map(attribute).collect()
}

fn content_type(record: &Received) -> &str {
    // With the type of a structured CloudEvent, an SDK would take the id from the body instead of `ce-id`.
    let is_usable = |given: &&str| {
        (1..=MAX_ATTRIBUTE_BYTES).contains(&given.len())
            && given.bytes().all(|byte| matches!(byte, b' '..=b'~'))
            && !given.to_lowercase().contains("cloudevents")
    };
    record.header(header::CONTENT_TYPE).filter(is_usable).unwrap_or_else(|| {
        let is_json = serde_json::from_slice::<IgnoredAny>(&record.payload).is_ok();
        if is_json { header::JSON } else { "application/octet-stream" }
    })
}
