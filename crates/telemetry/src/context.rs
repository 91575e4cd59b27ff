//! Reads and writes W3C trace context as a string map, the form used in outbox rows, Kafka headers and gRPC metadata.

use std::collections::{BTreeMap, HashMap};

use opentelemetry::{
    Context, global,
    propagation::Extractor,
    trace::{SpanContext, TraceContextExt},
};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Returns the current span's `traceparent`, and its `tracestate` if it has one. The map is empty outside a trace.
#[must_use]
pub fn current() -> BTreeMap<String, String> {
    of(&Span::current())
}

/// Returns the `traceparent` of `span`, and its `tracestate` if it has one.
#[must_use]
pub fn of(span: &Span) -> BTreeMap<String, String> {
    let context = span.context();
    let mut carrier = HashMap::new();
    global::get_text_map_propagator(|propagator| propagator.inject_context(&context, &mut carrier));
    // Drop empty values, because the propagator writes an empty `tracestate` for a trace that has none.
    carrier.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

/// The names of the headers that carry a trace context in HTTP, gRPC, Kafka and the outbox.
pub(crate) const NAMES: [&str; 2] = ["traceparent", "tracestate"];

/// Sets the parent of `span` from the trace headers in `carrier`, and returns the parent's context. If the headers are
/// missing or malformed, this returns `None` and leaves the parent of `span` unchanged.
pub fn set_parent(span: &Span, carrier: &BTreeMap<String, String>) -> Option<SpanContext> {
    let context = extract(carrier);
    let parent = context.span().span_context().clone();
    if span.is_none() || !parent.is_valid() {
        return None;
    }
    match span.set_parent(context) {
        Ok(()) => Some(parent),
        Err(error) => {
            tracing::warn!(%error, "failed to set the span's parent");
            None
        }
    }
}

/// Parses the trace context from the headers in `carrier`. If they contain none, the result's span context is invalid.
pub(crate) fn extract(carrier: &BTreeMap<String, String>) -> Context {
    // Start from an empty context. If the headers are malformed, the propagator returns its starting context, and the
    // current span must not become the parent in that case.
    let empty = Context::new();
    global::get_text_map_propagator(|propagator| propagator.extract_with_context(&empty, &Headers(carrier)))
}

/// Adapts a `BTreeMap` to OpenTelemetry's `Extractor`, which the library implements only for `HashMap`.
struct Headers<'a>(&'a BTreeMap<String, String>);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }
}

/// Returns the current trace's id in hexadecimal, if the trace is sampled.
pub(crate) fn sent_trace_id() -> Option<String> {
    let context = Span::current().context();
    let span = context.span();
    span.span_context().is_sampled().then(|| span.span_context().trace_id().to_string())
}
