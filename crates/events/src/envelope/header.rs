//! The names of the Kafka record headers that Brew writes.

use std::collections::BTreeMap;

/// The outbox row's id, in decimal.
pub const OUTBOX_ID: &str = "outbox-id";
/// The aggregate id, which equals the record key.
pub const AGGREGATE_ID: &str = "aggregate-id";
/// The name of the outbox that published the event.
pub const OUTBOX_SOURCE: &str = "outbox-source";
/// The event's UUID. All duplicates of the event share it.
pub const EVENT_ID: &str = "event-id";
/// The event's type, such as `order.created`.
pub const EVENT_TYPE: &str = "event-type";
/// The outbox row's `created_at`, in RFC 3339. The record's own timestamp is the time of publishing.
pub const CREATED_AT: &str = "outbox-created-at";
/// Present on a record whose value is null. It distinguishes a tombstone from an empty value. A dead letter keeps this
/// header.
pub const TOMBSTONE: &str = "outbox-tombstone";
/// Present on a record whose key has moved to another partition. It names the partitions and offsets at which the key's
/// earlier records end. If a record has several, the last one counts.
pub const AFTER: &str = "outbox-after";
/// The payload's content type: [`JSON`], or the type that the writer gave to a binary payload.
pub const CONTENT_TYPE: &str = "content-type";
/// The event's id in an application's own outbox table. Debezium's outbox router sets this header. Brew can also set
/// the header when it copies events from such a table.
pub const ID: &str = "id";
/// The CloudEvents attribute `id`, in binary content mode.
pub const CLOUDEVENTS_ID: &str = "ce_id";
/// The CloudEvents attribute `source`, in binary content mode.
pub const CLOUDEVENTS_SOURCE: &str = "ce_source";
/// The CloudEvents attribute `type`, in binary content mode.
pub const CLOUDEVENTS_TYPE: &str = "ce_type";
/// The W3C trace context of the span that created the event.
pub const TRACEPARENT: &str = "traceparent";
/// The W3C trace state, if the span had one.
pub const TRACESTATE: &str = "tracestate";

/// Collects the trace context headers. `header` returns a header's value by name, or `None` if the header is missing or
/// is not text. Missing and non-text headers are left out, so a broken trace context never causes the event to be
/// rejected.
pub fn trace<'a>(header: impl Fn(&str) -> Option<&'a str>) -> BTreeMap<String, String> {
    let found = |name: &str| Some((name.to_owned(), header(name)?.to_owned()));
    [TRACEPARENT, TRACESTATE].into_iter().filter_map(found).collect()
}

/// The value of [`CONTENT_TYPE`] for a JSON payload.
pub const JSON: &str = "application/json";

/// The reason why the record was dead-lettered.
pub const DEAD_REASON: &str = "dead-letter-reason";
/// The time at which the record was dead-lettered, in RFC 3339.
pub const DEAD_AT: &str = "dead-letter-at";
/// The position of the record that was dead-lettered, as `topic/partition/offset`.
pub const DEAD_ORIGIN: &str = "dead-letter-origin";
/// The name of the consumer that dead-lettered the record.
pub const DEAD_CONSUMER: &str = "dead-letter-consumer";

/// Present on a record that was redriven, which means sent back from a dead-letter topic to its original topic. The
/// header holds the position at which the record was first published, as `topic/partition/offset`.
pub const REDRIVEN_FROM: &str = "redriven-from";
