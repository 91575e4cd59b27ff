//! Decodes outbox rows from pgoutput's Relation and Insert messages, with values in binary format.

use std::ops::Range;

use bytes::Bytes;
use serde_json::value::RawValue;
use time::{Duration, OffsetDateTime};
use uuid::Uuid;

use crate::{
    Error, PendingRow,
    claim::parse_headers,
    pgoutput::{BINARY, POSTGRES_EPOCH, Relation, value_ranges},
};

/// One inserted row, decoded from the WAL.
#[derive(Debug, Clone)]
pub struct Change {
    /// The raw Insert message. The `Range` fields below are byte ranges within it.
    data: Bytes,
    /// The row's id.
    pub id: i64,
    /// When the row's transaction began.
    pub created_at: OffsetDateTime,
    /// The 32-bit id of the transaction that inserted the row.
    pub xid: u32,
    /// Whether the row was already published, parked or discarded when it was inserted. This happens, for example, if
    /// rows are restored from an archive. Such a row must not be sent.
    pub(super) settled: bool,
    event_id: Uuid,
    aggregate_id: Range<usize>,
    topic: Range<usize>,
    payload: Range<usize>,
    source: Range<usize>,
    headers: Range<usize>,
    event_type: EventType,
}

#[derive(Debug, Clone)]
enum EventType {
    Column(Range<usize>),
    Payload(String),
}

impl Change {
    /// Converts the change to a [`PendingRow`], the type that polling also produces.
    #[must_use]
    pub fn row(&self) -> PendingRow<'_> {
        PendingRow {
            id: self.id,
            created_at: self.created_at,
            aggregate_id: self.aggregate_id(),
            topic: self.text(&self.topic),
            payload: self.text(&self.payload),
            event_id: self.event_id,
            event_type: match &self.event_type {
                EventType::Column(range) => self.text(range),
                EventType::Payload(name) => name,
            },
            source: self.text(&self.source),
            headers: parse_headers(Some(self.text(&self.headers)).filter(|json| *json != "{}")),
            blocked: None,
        }
    }

    /// The id of the event's aggregate.
    #[must_use]
    pub fn aggregate_id(&self) -> &str {
        self.text(&self.aggregate_id)
    }

    fn text(&self, range: &Range<usize>) -> &str {
        // The empty default is never used, because `insert` has checked that the range is in bounds and is valid UTF-8.
        self.data.get(range.clone()).and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default()
    }
}

/// The index of each outbox column, according to a Relation message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Columns {
    count: usize,
    id: usize,
    created_at: usize,
    event_id: usize,
    aggregate_id: usize,
    topic: usize,
    payload: usize,
    source: usize,
    headers: usize,
    event_type: usize,
    /// The indexes of `published_at`, `parked_at` and `discarded_at`. A row must not be sent if any of them is set.
    settled: Vec<usize>,
}

/// Reads a Relation message: the relation's id, and its columns if it is the outbox.
pub(super) fn relation(data: &Bytes) -> Result<(u32, Option<Columns>), Error> {
    let Relation { id, name, columns, .. } = Relation::parse(data)?;
    if name != b"outbox" {
        return Ok((id, None));
    }
    let find = |name: &str| columns.iter().position(|column| column.name == name.as_bytes());
    let position = |name| find(name).ok_or(Error::Decode("a column is missing"));
    let columns = Columns {
        count: columns.len(),
        id: position("id")?,
        created_at: position("created_at")?,
        event_id: position("event_id")?,
        aggregate_id: position("aggregate_id")?,
        topic: position("topic")?,
        payload: position("payload")?,
        source: position("source")?,
        headers: position("headers")?,
        event_type: position("event_type")?,
        settled: ["published_at", "parked_at", "discarded_at"].into_iter().filter_map(find).collect(),
    };
    Ok((id, Some(columns)))
}

/// Reads an Insert message of transaction `xid`.
pub(super) fn insert(data: Bytes, columns: &Columns, xid: u32) -> Result<Change, Error> {
    let values =
        value_ranges(&data, columns.count, BINARY).ok_or(Error::Decode("malformed Insert message"))?;
    let value = |column: usize| {
        values.get(column).cloned().flatten().ok_or(Error::Decode("a value is null or was not sent"))
    };
    let text = |range: Range<usize>| match data.get(range.clone()).map(str::from_utf8) {
        Some(Ok(_)) => Ok(range),
        _ => Err(Error::Decode("a text value is not UTF-8")),
    };
    let number = |column| {
        let bytes = data.get(value(column)?).and_then(|bytes| bytes.try_into().ok());
        bytes.map(i64::from_be_bytes).ok_or(Error::Decode("a number has an unexpected size"))
    };
    // A binary jsonb value starts with a version byte.
    let json = |column| {
        let range = value(column)?;
        if data.get(range.start) != Some(&1) {
            return Err(Error::Decode("unsupported jsonb version"));
        }
        text(range.start + 1..range.end)
    };
    let payload = json(columns.payload)?;
    let event_type = match values.get(columns.event_type).cloned().flatten() {
        Some(range) => EventType::Column(text(range)?),
        None => EventType::Payload(payload_type(data.get(payload.clone()).unwrap_or_default())),
    };
    let event_id = data.get(value(columns.event_id)?).and_then(|bytes| Uuid::from_slice(bytes).ok());
    Ok(Change {
        id: number(columns.id)?,
        created_at: POSTGRES_EPOCH
            .checked_add(Duration::microseconds(number(columns.created_at)?))
            .ok_or(Error::Decode("created_at is out of range"))?,
        xid,
        settled: columns.settled.iter().any(|column| matches!(values.get(*column), Some(Some(_)))),
        event_id: event_id.ok_or(Error::Decode("invalid event_id"))?,
        aggregate_id: text(value(columns.aggregate_id)?)?,
        topic: text(value(columns.topic)?)?,
        payload,
        source: text(value(columns.source)?)?,
        headers: json(columns.headers)?,
        event_type,
        data,
    })
}

/// Computes `coalesce(payload ->> 'type', 'unknown')`, as `fetch_pending.sql` does.
fn payload_type(payload: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct Typed {
        #[serde(rename = "type")]
        name: Option<Box<RawValue>>,
    }
    // Check that the payload is a JSON object, because the derived `Deserialize` would also accept an array.
    let object = payload.first() == Some(&b'{');
    match object.then(|| serde_json::from_slice(payload).ok()).flatten().and_then(|typed: Typed| typed.name) {
        None => "unknown".to_owned(),
        Some(name) => serde_json::from_str(name.get()).unwrap_or_else(|_| name.get().to_owned()),
    }
}

/// Decodes a Relation message and the Insert message that follows it.
#[cfg(any(test, fuzzing))]
pub fn decode_pair(relation_bytes: &[u8], insert_bytes: &[u8]) -> Option<Change> {
    let columns = relation(&Bytes::copy_from_slice(relation_bytes)).ok()?.1?;
    insert(Bytes::copy_from_slice(insert_bytes), &columns, 1).ok()
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
    use time::macros::datetime;

    use super::*;
    use crate::pgoutput::relation_id;

    const NAMES: [&str; 10] = [
        "id",
        "aggregate_id",
        "topic",
        "payload",
        "created_at",
        "published_at",
        "event_id",
        "event_type",
        "source",
        "headers",
    ];

    fn relation_message(table: &str) -> Bytes {
        let mut data = vec![b'R'];
        data.put_u32(7);
        data.extend_from_slice(b"public\0");
        data.extend_from_slice(table.as_bytes());
        data.extend_from_slice(b"\0d");
        data.put_u16(NAMES.len() as u16);
        for name in NAMES {
            data.put_u8(0);
            data.extend_from_slice(name.as_bytes());
            data.put_u8(0);
            data.put_u64(0);
        }
        data.into()
    }

    fn insert_message(payload: &str, event_type: Option<&str>) -> Bytes {
        let json = |text: &str| [&[1], text.as_bytes()].concat();
        let values: [Option<Vec<u8>>; 10] = [
            Some(41_i64.to_be_bytes().to_vec()),
            Some(b"order-1".to_vec()),
            Some(b"orders".to_vec()),
            Some(json(payload)),
            Some(1_000_001_i64.to_be_bytes().to_vec()),
            None,
            Some(Uuid::from_u128(9).as_bytes().to_vec()),
            event_type.map(|name| name.as_bytes().to_vec()),
            Some(b"shop".to_vec()),
            Some(json(r#"{"a": 1}"#)),
        ];
        let mut data = vec![b'I'];
        data.put_u32(7);
        data.put_u8(b'N');
        data.put_u16(values.len() as u16);
        for value in values {
            match value {
                None => data.put_u8(b'n'),
                Some(value) => {
                    data.put_u8(b'b');
                    data.put_u32(value.len() as u32);
                    data.extend_from_slice(&value);
                }
            }
        }
        data.into()
    }

    #[test]
    fn insert_message_decodes_to_the_inserted_row() {
        let (id, columns) = relation(&relation_message("outbox")).unwrap();
        let data = insert_message(r#"{"n": 1.50}"#, Some("order.placed"));
        assert_eq!((id, relation_id(&data)), (7, Some(7)));
        let change = insert(data, &columns.unwrap(), 5).unwrap();
        let row = change.row();
        assert_eq!((row.id, row.aggregate_id, row.topic), (41, "order-1", "orders"));
        assert_eq!((row.payload, row.event_type, row.source), (r#"{"n": 1.50}"#, "order.placed", "shop"));
        assert_eq!(row.created_at, datetime!(2000-01-01 00:00:01.000001 UTC));
        assert_eq!((row.event_id, row.headers["a"].as_str()), (Uuid::from_u128(9), "1"));
    }

    #[test]
    fn decoder_uses_the_type_field_of_the_payload_if_event_type_is_null() {
        let columns = relation(&relation_message("outbox")).unwrap().1.unwrap();
        for (payload, name) in [
            (r#"{"type": "a"}"#, "a"),
            (r#"{"type": null}"#, "unknown"),
            ("[1]", "unknown"),
            (r#"{"type": 7}"#, "7"),
        ] {
            let change = insert(insert_message(payload, None), &columns, 5).unwrap();
            assert_eq!(change.row().event_type, name, "{payload}");
        }
    }

    #[test]
    fn decoder_returns_an_error_for_truncated_relation_and_insert_messages() {
        let (relation_bytes, insert_bytes) = (relation_message("outbox"), insert_message("{}", None));
        let columns = relation(&relation_bytes).unwrap().1.unwrap();
        for length in 0..relation_bytes.len() {
            assert!(relation(&relation_bytes.slice(..length)).is_err(), "relation of {length}");
        }
        for length in 0..insert_bytes.len() {
            assert!(insert(insert_bytes.slice(..length), &columns, 5).is_err(), "insert of {length}");
        }
        assert_eq!(relation(&relation_message("other")).unwrap(), (7, None));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn decoder_preserves_any_payload_and_event_type_text(payload in ".*", event_type in ".*") {
            let data = insert_message(&payload, Some(&event_type));
            let change = decode_pair(&relation_message("outbox"), &data).unwrap();
            prop_assert_eq!((change.row().payload, change.row().event_type), (&*payload, &*event_type));
        }

        // The decoder may also reject the corrupt Insert message.
        #[test]
        fn one_corrupt_byte_changes_at_most_one_decoded_field(at: Index, byte: u8) {
            let mut data = insert_message("{}", Some("order.placed")).to_vec();
            *at.get_mut(&mut data) = byte;
            if let Some(change) = decode_pair(&relation_message("outbox"), &data) {
                let row = change.row();
                let changed = [row.id != 41, row.aggregate_id != "order-1", row.topic != "orders", row.payload != "{}"];
                prop_assert!(changed.into_iter().filter(|changed| *changed).count() <= 1);
            }
        }
    }
}
