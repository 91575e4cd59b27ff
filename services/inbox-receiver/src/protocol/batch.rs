//! Builds a request's body in the JSON batch format of CloudEvents.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use events::Envelope;
use messaging::Received;
use percent_encoding::{AsciiSet, percent_encode};
use serde::Serialize;
use serde_json::value::RawValue;

use super::single::{Attributes, IN_VALUE, other_attributes};

/// The content type of a batch.
pub const CONTENT_TYPE: &str = "application/cloudevents-batch+json";
/// An extension cannot be a list, so the Kafka headers have the form of a URL's query.
const IN_QUERY: &AsciiSet = &IN_VALUE.add(b'&').add(b'=').add(b'+').add(b';');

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
    /// The parser has checked that this is exactly one value, so it cannot break out of its element.
    Data(&'a RawValue),
    DataBase64(String),
    Tombstone(bool),
}

/// Adds a result of [`encode`] to `body`, which is a batch or empty.
pub fn push(body: &mut Vec<u8>, element: &[u8]) {
    let separator = if body.pop().is_none() { b'[' } else { b',' };
    body.push(separator);
    body.extend(element);
    body.push(b']');
}

/// Returns the record as one element of a batch.
pub fn encode(record: &Received, envelope: &Envelope) -> serde_json::Result<Vec<u8>> {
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
    extensions.extend((!record.has_null_key).then_some(("kafkakey", key.as_str())));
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
fn encode_headers(record: &Received) -> String {
    let mut query = String::with_capacity(512);
    for header in &record.headers {
        query.extend(percent_encode(header.raw_name(), IN_QUERY));
        if let Some(value) = &header.value {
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
