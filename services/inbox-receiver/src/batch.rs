//! Builds a request's body in the JSON batch format of CloudEvents.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use events::Envelope;
use messaging::internal::{Verbatim, start_span};
use percent_encoding::{AsciiSet, percent_encode};
use serde::Serialize;
use serde_json::value::RawValue;
use telemetry::spans;

use crate::{
    event::{Event, envelope},
    request::{Attributes, IN_VALUE, other_attributes},
    settings::Settings,
};

pub(crate) const CONTENT_TYPE: &str = "application/cloudevents-batch+json";
/// An extension cannot be a list, so the Kafka headers have the form of a URL's query.
const IN_QUERY: &AsciiSet = &IN_VALUE.add(b'&').add(b'=').add(b'+').add(b';');
/// The room for the `traceparent` of a new trace.
const TRACE_BYTES: usize = 100;

/// It stays empty without `handler.batch`, and for an event without a valid id.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) body: Vec<u8>,
    pub(crate) spans: Vec<tracing::Span>,
}

#[derive(Serialize)]
struct Element<'a> {
    #[serde(flatten)]
    attributes: Attributes<'a>,
    #[serde(flatten)]
    extensions: BTreeMap<&'a str, &'a str>,
    #[serde(flatten)]
    payload: Payload<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Payload<'a> {
    /// The parser has checked that this is exactly one value, so it cannot leave its place.
    Data(&'a RawValue),
    DataBase64(String),
    Tombstone(bool),
}

impl Batch {
    /// Returns false if the batch is too full for `event`.
    pub(crate) fn add(&mut self, Event { record, .. }: &Event, settings: &'static Settings) -> bool {
        if settings.handler.batch == 0 {
            return true;
        }
        let is_first = self.body.is_empty();
        let Ok(mut envelope) = envelope(record, &settings.id_header) else { return is_first };
        let Ok(mut element) = encode(record, &envelope) else { return is_first };
        let bytes = self.body.len() + element.len() + TRACE_BYTES;
        if !is_first && bytes >= settings.handler.batch_bytes.get() {
            return false;
        }

        // Only an event that is posted gets a span. The span replaces the event's trace context.
        if spans::enabled() {
            self.spans.push(start_span(&settings.consumer, &mut envelope, &record.place()));
            element = encode(record, &envelope).unwrap_or(element);
        }

        self.body.pop();
        self.body.push(if is_first { b'[' } else { b',' });
        self.body.extend(element);
        self.body.push(b']');
        true
    }
}

fn encode(record: &Verbatim, envelope: &Envelope) -> serde_json::Result<Vec<u8>> {
    let attributes = Attributes::of(record, envelope);
    let payload = match attributes.datacontenttype {
        None => Payload::Tombstone(true),
        Some(content_type) => match serde_json::from_slice(&record.payload) {
            Ok(value) if is_json(content_type) => Payload::Data(value),
            _ => Payload::DataBase64(BASE64_STANDARD.encode(&record.payload)),
        },
    };

    let position = record.place().to_string();
    let key = percent_encode(&record.key, IN_VALUE).to_string();
    let headers = encode_headers(record);

    let mut extensions = other_attributes(record);
    extensions.remove("kafkakey");
    extensions.extend((!record.omissions.has_null_key).then_some(("kafkakey", key.as_str())));
    extensions.insert("kafkaposition", &position);
    extensions.insert("kafkaheaders", &headers);
    for (name, value) in envelope.trace.iter() {
        extensions.insert(name, value);
    }

    let mut element = Vec::with_capacity(record.bytes() + 1024);
    serde_json::to_writer(&mut element, &Element { attributes, extensions, payload })?;
    Ok(element)
}

/// A header with a null value has no `=`.
fn encode_headers(record: &Verbatim) -> String {
    let raw = record.raw();
    let mut query = String::with_capacity(512);
    for (name, value) in raw.header_names.into_iter().zip(raw.header_values) {
        query.extend(percent_encode(name, IN_QUERY));
        if let Some(value) = value {
            query.push('=');
            query.extend(percent_encode(value, IN_QUERY));
        }
        query.push('&');
    }

    query.pop();
    query
}

fn is_json(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}
