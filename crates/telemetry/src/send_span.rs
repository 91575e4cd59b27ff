//! The `send` span. It is recorded after the send, so it uses OpenTelemetry's API, which accepts a start time.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use opentelemetry::{
    KeyValue, StringValue, Value,
    trace::{Link, Span as _, SpanKind, Status, TraceContextExt, Tracer},
};

use crate::{
    context, event_type,
    spans::{Message, TRACER},
};

/// The producer's client id and broker address, which all records of a batch share.
#[derive(Debug, Clone)]
pub struct Sender {
    client_id: StringValue,
    host: StringValue,
    port: i64,
}

impl Sender {
    /// Describes a producer for its spans. `broker` is the first bootstrap server, as `host:port`.
    #[must_use]
    pub fn new(client_id: &str, broker: &str) -> Self {
        let (host, port) = broker.rsplit_once(':').unwrap_or((broker, "9092"));
        Self { client_id: shared(client_id), host: shared(host), port: port.parse().unwrap_or(9092) }
    }
}

/// Returns a reference-counted string, which is cheap to clone.
fn shared(text: &str) -> StringValue {
    Arc::<str>::from(text).into()
}

/// One attempt to send a record.
#[derive(Debug, Clone, Copy)]
pub struct Send<'a> {
    /// The record's position and identity.
    pub message: Message<'a>,
    /// The event's type, or an empty string.
    pub event_type: &'a str,
    /// The row's headers, which carry the context of the span in which the event was written.
    pub created: &'a BTreeMap<String, String>,
    /// The producer and its broker.
    pub sender: &'a Sender,
    /// The outbox row's age in milliseconds, and the number of this send attempt, starting at 1. It is `None` if the
    /// record does not come from an outbox row.
    pub waited: Option<(i64, i64)>,
    /// The reason why the record was not acknowledged. It must come from a small, fixed set of values.
    pub error: Option<&'static str>,
}

/// Records the span for an attempt to send a record, from `began` until now. Call it only for a sampled trace.
pub fn record_send(send: &Send<'_>, began: SystemTime) {
    let Some(tracer) = TRACER.get() else { return };
    let parent = context::extract(send.created);
    let created = parent.span().span_context().clone();
    if !created.is_valid() {
        return;
    }

    let builder = tracer
        .span_builder(format!("send {}", send.message.topic))
        .with_kind(SpanKind::Client)
        .with_start_time(began)
        .with_links(vec![Link::with_context(created)])
        .with_attributes(attributes(send));
    let mut span = tracer.build_with_context(builder, &parent);
    if let Some(error) = send.error {
        span.set_status(Status::error(error));
    }
    span.end();
}

fn attributes(send: &Send<'_>) -> Vec<KeyValue> {
    let Send { message, sender, .. } = send;
    let text = |value: &str| Value::String(StringValue::from(value.to_owned()));
    let mut attributes = Vec::with_capacity(15);
    attributes.extend([
        KeyValue::new("messaging.system", "kafka"),
        KeyValue::new("messaging.operation.name", "send"),
        KeyValue::new("messaging.operation.type", "send"),
        KeyValue::new("messaging.destination.name", text(message.topic)),
        KeyValue::new("messaging.message.id", text(message.event_id)),
        KeyValue::new("messaging.kafka.message.key", text(message.key)),
        KeyValue::new("messaging.client.id", sender.client_id.clone()),
        KeyValue::new("server.address", sender.host.clone()),
        KeyValue::new("server.port", sender.port),
    ]);

    attributes.extend(event_type::attribute(send.event_type));
    if let Some((wait_ms, attempt)) = send.waited {
        attributes.push(KeyValue::new("brew.outbox.wait_ms", wait_ms));
        attributes.push(KeyValue::new("brew.outbox.attempt", attempt));
    }
    if let (Some(partition), Some(offset)) = (message.partition, message.offset) {
        attributes.push(KeyValue::new("messaging.destination.partition.id", text(&partition.to_string())));
        attributes.push(KeyValue::new("messaging.kafka.offset", offset));
    }
    attributes.extend(send.error.map(|error| KeyValue::new("error.type", error)));
    attributes
}
