//! The envelope: an event's identity, origin and trace context. It passes unchanged from the outbox row through the
//! Kafka record to the handler.

pub mod header;
mod ids;
mod place;
pub(crate) mod topic;

use std::collections::BTreeMap;

use uuid::Uuid;

pub use ids::{EventId, OutboxId};
pub use place::{Place, PlaceError};

/// Why a record cannot be decoded. Every cause is permanent, so a retry would fail in the same way.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum DecodeError {
    /// A required header is missing.
    #[error("header `{0}` is missing")]
    MissingHeader(&'static str),
    /// A header has an invalid value.
    #[error("header `{name}` is {problem}")]
    BadHeader { name: &'static str, problem: &'static str },
    /// The `event-type` header holds an unknown type.
    #[cfg(feature = "shop")]
    #[error("unknown event type `{0}`")]
    UnknownEventType(String),
    /// The type in the `event-type` header differs from the type in the payload.
    #[cfg(feature = "shop")]
    #[error("header `event-type` is `{header}`, but the payload's type is `{payload}`")]
    TypeMismatch { header: String, payload: &'static str },
    /// The aggregate id in the payload or in the record key differs from the `aggregate-id` header.
    #[cfg(feature = "shop")]
    #[error("the record's key and its payload name different aggregates")]
    AggregateMismatch,
    /// The payload is not valid JSON for its event type.
    #[cfg(feature = "shop")]
    #[error("payload cannot be read: {0}")]
    Payload(#[from] serde_json::Error),
}

/// An event's identity and context, without its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The id of the event's outbox row.
    pub outbox_id: OutboxId,
    /// The name of the outbox that published the event.
    pub source: String,
    /// The event's globally unique id.
    pub event_id: EventId,
    /// The event's type, such as `order.created`.
    pub event_type: String,
    /// The aggregate that the event describes. It is also the record key.
    pub aggregate_id: String,
    /// The `traceparent` and `tracestate` headers, unparsed.
    pub trace: BTreeMap<String, String>,
}

impl Envelope {
    /// Reads the envelope from a record's headers. Header names are case-sensitive. If a header is repeated, its first
    /// value is used. Unknown headers are ignored.
    ///
    /// # Errors
    /// Returns an error for the first required header that is missing or malformed.
    pub fn from_headers<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> Result<Self, DecodeError> {
        let mut by_name: BTreeMap<&str, &[u8]> = BTreeMap::new();
        for (name, value) in headers {
            by_name.entry(name).or_insert(value);
        }
        let outbox_id = required(&by_name, header::OUTBOX_ID)?
            .parse::<i64>()
            .map_err(|_| bad_header(header::OUTBOX_ID, "not a decimal number"))?;
        let event_id = Uuid::parse_str(required(&by_name, header::EVENT_ID)?)
            .map_err(|_| bad_header(header::EVENT_ID, "not a UUID"))?;
        let trace = header::trace(|name| std::str::from_utf8(by_name.get(name)?).ok());
        Ok(Self {
            outbox_id: OutboxId(outbox_id),
            source: required(&by_name, header::OUTBOX_SOURCE)?.to_owned(),
            event_id: EventId(event_id),
            event_type: required(&by_name, header::EVENT_TYPE)?.to_owned(),
            aggregate_id: required(&by_name, header::AGGREGATE_ID)?.to_owned(),
            trace,
        })
    }
}

fn required<'a>(by_name: &BTreeMap<&str, &'a [u8]>, name: &'static str) -> Result<&'a str, DecodeError> {
    let bytes = by_name.get(name).ok_or(DecodeError::MissingHeader(name))?;
    let text = std::str::from_utf8(bytes).map_err(|_| bad_header(name, "not UTF-8"))?;
    // Restrict the header values, because the inbox stores some of them in indexed columns. Postgres rejects U+0000 in
    // text, and limits the size of an index entry.
    match text {
        "" => Err(bad_header(name, "empty")),
        _ if text.len() > 1024 => Err(bad_header(name, "longer than 1024 bytes")),
        _ if text.contains('\0') => Err(bad_header(name, "invalid because it contains U+0000")),
        _ => Ok(text),
    }
}

fn bad_header(name: &'static str, problem: &'static str) -> DecodeError {
    DecodeError::BadHeader { name, problem }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const VALID: [(&str, &[u8]); 6] = [
        (header::OUTBOX_ID, b"12"),
        (header::AGGREGATE_ID, b"order-7"),
        (header::OUTBOX_SOURCE, b"order-service"),
        (header::EVENT_ID, b"01890a5d-ac96-774b-bcce-b302099a8057"),
        (header::EVENT_TYPE, b"stock.reserved"),
        (header::TRACEPARENT, b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
    ];

    fn with_header(name: &str, value: &'static [u8]) -> Result<Envelope, DecodeError> {
        Envelope::from_headers(VALID.into_iter().map(|(n, v)| (n, if n == name { value } else { v })))
    }

    #[test]
    fn envelope_parsing_fails_with_an_error_that_names_the_missing_header() {
        for (missing, _) in &VALID[..5] {
            let rest = VALID.into_iter().filter(|(name, _)| name != missing);
            let error = Envelope::from_headers(rest).unwrap_err().to_string();
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn envelope_parsing_fails_with_an_error_that_names_the_malformed_header() {
        let cases: [(&str, &'static [u8]); 5] = [
            (header::OUTBOX_ID, b"twelve"),
            (header::EVENT_ID, b"12"),
            (header::OUTBOX_SOURCE, b"\xff"),
            (header::EVENT_TYPE, b""),
            (header::AGGREGATE_ID, b"a\0b"),
        ];
        for (name, value) in cases {
            assert!(with_header(name, value).unwrap_err().to_string().contains(name));
        }
        assert!(with_header(header::TRACEPARENT, b"\xff").unwrap().trace.is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// A valid value has 1 to 1,024 bytes and contains no NUL character.
        #[test]
        fn aggregate_id_header_is_accepted_only_if_it_is_valid(id: i64, key in ".{0,20}|[a-z]{1020,1030}") {
            let id_text = id.to_string();
            let own = [(header::OUTBOX_ID, id_text.as_bytes()), (header::AGGREGATE_ID, key.as_bytes())];
            let read = Envelope::from_headers(own.into_iter().chain(VALID));
            prop_assert_eq!(read.is_ok(), (1..=1024).contains(&key.len()) && !key.contains('\0'));
            match read {
                Ok(envelope) => prop_assert_eq!((envelope.outbox_id.0, envelope.aggregate_id), (id, key)),
                Err(error) => prop_assert!(error.to_string().contains(header::AGGREGATE_ID)),
            }
        }
    }
}
