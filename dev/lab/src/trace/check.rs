//! Checks the structure that every order's trace must have, whatever the order's outcome.

use std::collections::{BTreeMap, BTreeSet};

use events::topic;
use operations::shop::CONSUMERS;

use super::jaeger::{Span, Trace};

/// Returns the problems in one order's traces. There must be exactly one trace. It must have one root span, and must
/// contain the parent of every other span. Every event must have a `send` span, and a `process` span from each consumer
/// of its topic. Every HTTP request that got a response must have a server span.
pub(crate) fn problems(traces: &[Trace]) -> Vec<String> {
    let trace = match traces {
        [] => return vec!["no trace found".to_owned()],
        [trace] => trace,
        several => {
            let ids: Vec<&str> = several.iter().map(|trace| trace.id.as_str()).collect();
            return vec![format!("expected one trace, found {}: {}", ids.len(), ids.join(", "))];
        }
    };
    let children = trace.children();
    let mut problems = shape(&trace.spans);
    problems.extend(events(&trace.spans, &children));
    problems.extend(calls(&trace.spans, &children));
    problems
}

/// Checks that there is exactly one root span, and that no span's parent is missing.
fn shape(spans: &[Span]) -> Vec<String> {
    let mut problems = Vec::new();
    let ids: BTreeSet<&str> = spans.iter().map(|span| span.id.as_str()).collect();
    let roots: Vec<String> = spans.iter().filter(|span| span.parent.is_none()).map(describe).collect();
    if roots.len() != 1 {
        problems.push(format!("expected one root span, found {}: {}", roots.len(), roots.join(", ")));
    }
    for span in spans {
        if let Some(parent) = span.parent.as_deref().filter(|parent| !ids.contains(parent)) {
            problems.push(format!("{} is an orphan: its parent span {parent} is missing", describe(span)));
        }
    }
    problems
}

/// Checks that each event was sent, and was processed by every consumer of its topic.
fn events(spans: &[Span], children: &BTreeMap<&str, Vec<&Span>>) -> Vec<String> {
    let mut problems = Vec::new();
    let created = || spans.iter().filter(|span| span.is("create"));
    if !created().any(|span| topic_of(span) == topic::ORDERS) {
        problems.push(format!("no span has created an event for {}", topic::ORDERS));
    }
    for created in created() {
        // Compare the topic as well as the event id, because a dead letter has the same event id in another topic.
        let of_event = |span: &&&Span| span.event() == created.event() && topic_of(span) == topic_of(created);
        let children = || children.get(created.id.as_str()).into_iter().flatten().filter(of_event);
        if !children().any(|span| span.is("send")) {
            problems
                .push(format!("missing service: no publisher has sent the event from {}", describe(created)));
        }
        let readers = CONSUMERS.iter().filter(|(topic, _)| *topic == topic_of(created));
        for (_, reader) in readers {
            if !children().any(|span| span.is("process") && span.service == *reader) {
                problems.push(format!(
                    "missing service: {reader} has not processed the event from {}",
                    describe(created)
                ));
            }
        }
    }
    problems
}

/// Checks that each HTTP request that got a response has a server span.
fn calls(spans: &[Span], children: &BTreeMap<&str, Vec<&Span>>) -> Vec<String> {
    let client = |span: &&Span| {
        span.text("span.kind") == Some("client")
            && span.tags.contains_key("http.request.method")
            // Skip requests without a response, because their server may not have recorded a span.
            && span.tags.contains_key("http.response.status_code")
    };
    let unanswered = spans.iter().filter(client).filter(|span| !children.contains_key(span.id.as_str()));
    unanswered.map(|span| format!("missing service: no server span for {}", describe(span))).collect()
}

fn topic_of(span: &Span) -> &str {
    span.text("messaging.destination.name").unwrap_or_default()
}

fn describe(span: &Span) -> String {
    format!("`{}` of {} ({})", span.name, span.service, span.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(id: &str, parent: &str, service: &str, name: &str) -> Span {
        let (operation, topic) = name.split_once(' ').unwrap_or((name, ""));
        let tags = [
            ("messaging.operation.name", operation),
            ("messaging.destination.name", topic),
            ("messaging.message.id", "event"),
        ];
        Span {
            id: id.to_owned(),
            parent: (!parent.is_empty()).then(|| parent.to_owned()),
            service: service.to_owned(),
            name: name.to_owned(),
            start_us: 0,
            took_us: 1,
            tags: tags.map(|(key, value)| (key.to_owned(), value.into())).into(),
        }
    }

    fn complete_trace() -> Trace {
        let spans = vec![
            span("1", "", "order-service", "PlaceOrder"),
            span("2", "1", "order-service", "create brew.orders.v1"),
            span("3", "2", "outbox-publisher", "send brew.orders.v1"),
            span("4", "2", "inventory-service", "process brew.orders.v1"),
            span("5", "2", "payment-service", "process brew.orders.v1"),
        ];
        Trace { id: "a".to_owned(), spans }
    }

    #[test]
    fn trace_check_finds_no_problems_in_a_complete_trace() {
        assert_eq!(problems(&[complete_trace()]), [""; 0]);
    }

    #[test]
    fn outcome_ignores_a_status_that_was_never_published() {
        let mut trace = complete_trace();
        assert_eq!(trace.outcome(), None);

        trace.spans[1].tags.insert("brew.order.status".to_owned(), "confirmed".into());
        let mut rolled_back = span("6", "1", "order-service", "create brew.orders.v1");
        rolled_back.tags.insert("messaging.message.id".to_owned(), "another event".into());
        rolled_back.tags.insert("brew.order.status".to_owned(), "cancelled".into());
        trace.spans.push(rolled_back);
        assert_eq!(trace.outcome().as_deref(), Some("confirmed"));
    }

    #[test]
    fn trace_check_reports_an_order_with_no_trace_or_with_two_traces() {
        assert!(problems(&[])[0].contains("no trace"));
        assert!(problems(&[complete_trace(), complete_trace()])[0].contains("found 2"));
    }

    #[test]
    fn trace_check_reports_a_second_root_span_and_a_span_whose_parent_is_missing() {
        let mut trace = complete_trace();
        trace.spans.push(span("6", "", "payment-service", "lost"));
        trace.spans.push(span("7", "99", "payment-gateway", "POST"));
        let found = problems(&[trace]);
        assert!(found[0].contains("found 2") && found[0].contains("`lost` of payment-service"), "{found:?}");
        assert!(found[1].contains("`POST` of payment-gateway (7) is an orphan"), "{found:?}");
    }

    /// The test covers the spans of the publisher, of each consumer and of an HTTP server.
    #[test]
    fn trace_check_reports_a_missing_span() {
        for (without, expected) in [
            ("3", "no publisher has sent"),
            ("4", "inventory-service has not"),
            ("5", "payment-service has not"),
        ] {
            let mut trace = complete_trace();
            trace.spans.retain(|span| span.id != without);
            let found = problems(&[trace]);
            assert!(found.len() == 1 && found[0].contains(expected), "{without}: {found:?}");
        }
        let mut trace = complete_trace();
        let mut call = span("6", "5", "payment-service", "POST /v1/charges");
        let tags = [("span.kind", "client".into()), ("http.request.method", "POST".into())];
        call.tags = tags.map(|(key, value)| (key.to_owned(), value)).into();
        trace.spans.push(call.clone());
        assert_eq!(problems(&[trace.clone()]), [""; 0], "a call that was never answered");
        call.id = "7".to_owned();
        call.tags.insert("http.response.status_code".to_owned(), 200.into());
        trace.spans.push(call);
        assert!(problems(&[trace])[0].contains("no server span for `POST /v1/charges`"));
    }
}
