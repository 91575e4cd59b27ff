//! The span attribute that holds an event's type.

use opentelemetry::KeyValue;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Sets `cloudevents.event_type` on `span`, if the event has a type.
pub fn record_event_type(span: &Span, event_type: &str) {
    if let Some(attribute) = attribute(event_type) {
        span.set_attribute(attribute.key, attribute.value);
    }
}

pub(crate) fn attribute(event_type: &str) -> Option<KeyValue> {
    // The outbox and the inbox give the type `unknown` to an event that has none.
    let has_type = !matches!(event_type, "" | "unknown");
    has_type.then(|| KeyValue::new("cloudevents.event_type", event_type.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::attribute;

    #[test]
    fn event_without_a_type_gets_no_attribute() {
        assert_eq!(attribute(""), None);
        assert_eq!(attribute("unknown"), None);
        assert_eq!(attribute("coffee.rated").unwrap().value.as_str(), "coffee.rated");
    }
}
