//! An outbox row as a Kafka record.

use events::header;
use messaging::{Headers, Record};
use outbox::PendingRow;
use time::format_description::well_known::Rfc3339;

/// What identifies the event comes from the row's columns alone.
const RESERVED: [&str; 6] = [
    header::OUTBOX_ID,
    header::AGGREGATE_ID,
    header::OUTBOX_SOURCE,
    header::EVENT_ID,
    header::EVENT_TYPE,
    header::CONTENT_TYPE,
];

/// Key, value and headers of `row`; the payload's bytes are passed on as they are.
pub(crate) fn record<'c>(row: &'c PendingRow<'c>) -> Record<'c> {
    let mut event_id = [0; 36];
    let event_id: &str = row.event_id.hyphenated().encode_lower(&mut event_id);
    let headers = Headers::default()
        .with(header::OUTBOX_ID, row.id.to_string())
        .with(header::AGGREGATE_ID, row.aggregate_id)
        .with(header::OUTBOX_SOURCE, row.source)
        .with(header::EVENT_ID, event_id)
        .with(header::EVENT_TYPE, row.event_type)
        .with(header::CONTENT_TYPE, header::JSON);
    // A writer that already sends a header of this name keeps its own value.
    let headers = match row.created_at.format(&Rfc3339) {
        Ok(created_at) if !row.headers.contains_key(header::CREATED_AT) => {
            headers.with(header::CREATED_AT, created_at)
        }
        _ => headers,
    };
    let further = row.headers.iter().filter(|(name, _)| !RESERVED.contains(&name.as_str()));
    Record {
        topic: row.topic,
        key: row.aggregate_id.as_bytes(),
        payload: row.payload.as_bytes(),
        headers: further.fold(headers, |headers, (name, value)| headers.with(name, value)),
    }
}
