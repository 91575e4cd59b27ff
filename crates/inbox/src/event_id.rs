//! Identifies an event by a single text id, as the SQL function `inbox_accept` does. Any producer can supply such an
//! id, even if it does not use Brew's outbox.

use events::{DecodeError, Envelope, EventId, OutboxId, header};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// Returns the UUID that the inbox stores for the event id `id`. A hyphenated UUID is stored as it is. Any other id is
/// stored as the first half of its SHA-256. The SQL function `inbox_event_uuid` gives the same result.
#[must_use]
pub fn event_uuid(id: &str) -> Uuid {
    parse_hyphenated(id).unwrap_or_else(|| Uuid::from_slice(&Sha256::digest(id)[..16]).unwrap_or_default())
}

fn parse_hyphenated(id: &str) -> Option<Uuid> {
    Uuid::try_parse(id).ok().filter(|_| id.len() == 36)
}

/// Returns the id that [`envelope_by_event_id`] finds.
pub fn id_in<'a>(id_header: &str, header: impl Fn(&str) -> Option<&'a str>) -> Option<Uuid> {
    let required = |name| header(name).filter(|value| !value.is_empty());
    let id = required(id_header)?;
    Some(match id_header == header::CLOUDEVENTS_ID && parse_hyphenated(id).is_none() {
        true => event_uuid(&format!("{} {id}", required(header::CLOUDEVENTS_SOURCE)?)),
        false => event_uuid(id),
    })
}

/// Builds the envelope of a record whose event id is in the header `id_header`. The envelope's outbox id is 0 and its
/// source is empty. `header` returns a header's value by name, and `key` is the record's key.
///
/// A CloudEvents id is unique only within its source. If the id comes from the header `ce_id` and is not a UUID, it is
/// therefore prefixed with the value of the header `ce_source` and a space.
pub fn envelope_by_event_id<'a>(
    id_header: &'static str,
    header: impl Fn(&str) -> Option<&'a str>,
    key: Option<&str>,
) -> Result<Envelope, DecodeError> {
    let event_id = id_in(id_header, &header).ok_or_else(|| {
        let has_id = header(id_header).is_some_and(|id| !id.is_empty());
        DecodeError::MissingHeader(if has_id { header::CLOUDEVENTS_SOURCE } else { id_header })
    })?;
    let event_type = header(header::EVENT_TYPE).or_else(|| header(header::CLOUDEVENTS_TYPE));
    Ok(Envelope {
        outbox_id: OutboxId(0),
        source: String::new(),
        event_id: EventId(event_id),
        event_type: event_type.unwrap_or("unknown").to_owned(),
        aggregate_id: key.unwrap_or_default().to_owned(),
        trace: header::trace(header),
    })
}
