//! The spans of an event's trace. Names and attributes follow OpenTelemetry's semantic conventions 1.44, whose
//! messaging part is not yet stable. Spans are created only for traces that are exported.

use std::{collections::BTreeMap, sync::OnceLock};

use opentelemetry::trace::TraceContextExt;
use opentelemetry_sdk::trace::SdkTracer;
use tracing::{Span, field::Empty};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::context;
pub use crate::{
    event_type::record_event_type,
    send_span::{Send, Sender, record_send},
};

/// The `tracing` target of all exported spans.
pub(crate) const TARGET: &str = "brew";

/// The tracer that creates exported spans. It is set only if this process exports spans.
pub(crate) static TRACER: OnceLock<SdkTracer> = OnceLock::new();

/// Whether this process exports spans. If it does not, callers can skip creating them.
#[must_use]
pub fn enabled() -> bool {
    TRACER.get().is_some()
}

/// The span that [`statements_under`] has chosen as the parent of SQL statement spans.
struct StatementParent {
    replaces: Option<tracing::Id>,
    trace: BTreeMap<String, String>,
}

tokio::task_local! {
    static STATEMENT_PARENT: StatementParent;
}

/// Runs `work` with a different parent for its [`statement`] spans. They become children of the span in the trace
/// context `trace`, instead of children of the current span.
///
/// One SQL statement processes a whole batch of events, but its span can have only one parent. Pass the trace context
/// of an event that the statement affects.
pub async fn statements_under<T>(trace: &BTreeMap<String, String>, work: impl Future<Output = T>) -> T {
    let parent = StatementParent { replaces: Span::current().id(), trace: trace.clone() };
    STATEMENT_PARENT.scope(parent, work).await
}

/// Creates the span of a SQL statement. Outside a trace it creates none, so that idle polling produces no spans.
#[must_use]
pub fn statement(operation: &'static str, table: &'static str) -> Span {
    if !enabled() {
        return Span::none();
    }
    let current = Span::current();
    let parent = STATEMENT_PARENT
        .try_with(|parent| (parent.replaces == current.id()).then(|| parent.trace.clone()))
        .ok()
        .flatten()
        .filter(|trace| !trace.is_empty());
    if current.is_none() && parent.is_none() {
        return Span::none();
    }
    let summary = format!("{operation} {table}");
    let span = tracing::info_span!(
        target: TARGET,
        "statement",
        otel.name = summary,
        otel.kind = "client",
        otel.status_code = Empty,
        error.type = Empty,
        db.response.status_code = Empty,
        db.system.name = "postgresql",
        db.operation.name = operation,
        db.collection.name = table,
        db.query.summary = summary,
    );
    if let Some(parent) = parent {
        context::set_parent(&span, &parent);
    }
    span
}

/// Creates the span for an internal step of a service, unless tracing is disabled. The caller sets its parent.
#[must_use]
pub fn step(name: &'static str) -> Span {
    if enabled() {
        tracing::info_span!(target: TARGET, "step", otel.name = name, otel.kind = "internal")
    } else {
        Span::none()
    }
}

/// Creates the span for writing an event. The outbox row and the Kafka record carry this span's context.
///
/// The new span takes its parent from the trace headers in `parent`. Without such headers, the current span is the
/// parent.
#[must_use]
pub fn create(topic: &str, key: &str, event_id: &str, parent: &BTreeMap<String, String>) -> Span {
    let span = tracing::info_span!(
        target: TARGET,
        "create",
        otel.name = format!("create {topic}"),
        otel.kind = "producer",
        messaging.system = "kafka",
        messaging.operation.name = "create",
        messaging.operation.type = "create",
        messaging.destination.name = topic,
        messaging.message.id = event_id,
        messaging.kafka.message.key = key,
        messaging.message.conversation_id = key,
        brew.order.status = Empty,
        brew.order.cancel_reason = Empty,
    );
    let current = Span::current().context().span().span_context().clone();
    // Link to the current span if it belongs to another trace. For example, a cancellation event joins the trace of the
    // request that placed the order, and links to the request that cancelled it.
    if let Some(parent) = context::set_parent(&span, parent)
        && current.is_valid()
        && current.trace_id() != parent.trace_id()
    {
        span.add_link(current);
    }
    span
}

/// The position and identity of a Kafka record.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// The record's topic.
    pub topic: &'a str,
    /// The record's partition, if known.
    pub partition: Option<i32>,
    /// The record's offset, if known.
    pub offset: Option<i64>,
    /// The record's key.
    pub key: &'a str,
    /// The event's UUID.
    pub event_id: &'a str,
}

/// Creates the span for one attempt to apply an event. The new span is a child of the span in which the event was
/// written (see [`create`]), and also has a span link to it. The partition and offset attributes describe the consumed
/// record.
#[must_use]
pub fn process(group: &str, message: Message<'_>, created: &BTreeMap<String, String>) -> Span {
    let span = tracing::info_span!(
        target: TARGET,
        "process",
        otel.name = format!("process {}", message.topic),
        otel.kind = "consumer",
        otel.status_code = Empty,
        error.type = Empty,
        messaging.system = "kafka",
        messaging.operation.name = "process",
        messaging.operation.type = "process",
        messaging.consumer.group.name = group,
        messaging.destination.name = message.topic,
        messaging.destination.partition.id = message.partition.map(|partition| partition.to_string()),
        messaging.kafka.offset = message.offset,
        messaging.message.id = message.event_id,
        messaging.kafka.message.key = message.key,
        brew.message.duplicate = Empty,
    );
    if let Some(created) = context::set_parent(&span, created) {
        span.add_link(created);
    }
    span
}

/// Marks `span` as failed. `kind` becomes `error.type`, so it must come from a small, fixed set of values.
pub fn failed(span: &Span, kind: &str) {
    span.record("error.type", kind);
    span.record("otel.status_code", "ERROR");
}

/// Whether tracing is enabled and the headers in `carrier` belong to a sampled trace. This reads only the flags at the
/// end of `traceparent`, and does not validate the rest.
#[must_use]
pub fn sampled(carrier: &BTreeMap<String, String>) -> bool {
    enabled() && carrier.get("traceparent").is_some_and(|parent| has_sampled_flag(parent))
}

/// Whether `traceparent` has the W3C sampled flag, which is the lowest bit of its last hexadecimal digit.
fn has_sampled_flag(traceparent: &str) -> bool {
    traceparent.chars().next_back().and_then(|digit| digit.to_digit(16)).is_some_and(|flags| flags & 1 == 1)
}

#[cfg(test)]
mod tests {
    #[test]
    fn sampling_decision_is_read_from_the_lowest_bit_of_the_traceparent_flags() {
        for flags in 0..=u8::MAX {
            let traceparent = format!("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-{flags:02x}");
            assert_eq!(super::has_sampled_flag(&traceparent), flags & 1 == 1, "{traceparent}");
        }
    }
}
