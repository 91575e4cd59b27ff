//! Reads the event, the key and the position of one dead letter.

use events::{Envelope, Place, header};
use inbox::reasons::{ID_IN_REASON, NO_ID_IN_REASON};
use messaging::{Received, dead_letter::DeadLetter};

const PREVIEW_CHARS: usize = 200;

/// How the reason of a checker's dead letter starts.
pub(crate) const SKIPPED_REASON: &str = "the consumer group passed this record, but the inbox lacks its id";

/// The headers in which producers usually put an event's id.
pub(crate) const ID_HEADERS: &[&str] = &[header::EVENT_ID, header::CLOUDEVENTS_ID, header::ID];

/// Returns the envelope (the identifying metadata) of a dead letter's event. If Brew did not publish the event, the
/// event id is read from the `event-id` header, the CloudEvents id header or Debezium's `id` header.
pub(crate) fn envelope(DeadLetter { received, reason, .. }: &DeadLetter) -> Option<Envelope> {
    let foreign = || envelopes(received, ID_HEADERS).next().filter(|_| !reason.ends_with(NO_ID_IN_REASON));
    // A reason can quote the payload, so its id counts only if a header confirms it.
    let named = reason.rsplit_once(ID_IN_REASON).and_then(|(_, id)| {
        let candidates = received.headers.iter().filter_map(|id_header| {
            // `envelope_by_event_id` takes only a static header name, so each value is passed under the name `id`.
            let value = |name: &str| received.header(&id_header.name).filter(|_| name == header::ID);
            inbox::envelope_by_event_id(header::ID, value, None).ok()
        });
        candidates
            .chain(envelopes(received, &[header::CLOUDEVENTS_ID]))
            .find(|candidate| candidate.event_id.0.to_string() == id)
    });
    named.or_else(|| Envelope::from_headers(received.header_pairs()).ok()).or_else(foreign)
}

/// Returns an envelope for each of `id_headers` that the record has.
fn envelopes(record: &Received, id_headers: &[&'static str]) -> impl Iterator<Item = Envelope> {
    id_headers
        .iter()
        .filter_map(|name| inbox::envelope_by_event_id(name, |name| record.header(name), None).ok())
}

/// Formats a position as `partition:offset`, the form that the commands accept.
pub fn position(place: &Place) -> String {
    format!("{}:{}", place.partition, place.offset)
}

/// A dead letter's key, for display.
pub(crate) fn key(letter: &DeadLetter) -> String {
    shortened(&String::from_utf8_lossy(&letter.received.key))
}

pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(PREVIEW_CHARS).collect()
}
