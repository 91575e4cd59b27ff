//! Checks the spans that an event produces in a service. These tests need their own process, because they install a
//! global tracer. That tracer would change the trace context in the outbox rows of other tests.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test that cannot go on fails")]

#[path = "../it/fixture.rs"]
#[expect(dead_code, reason = "the other tests use the rest")]
mod fixture;

use std::{collections::BTreeMap, sync::LazyLock};

use events::header;
use opentelemetry::trace::{SpanId, SpanKind, Status, TraceId};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SpanData};
use uuid::Uuid;

use fixture::{Inventory, Order, order};

/// The spans that all tests in this process have recorded.
static SPANS: LazyLock<InMemorySpanExporter> = LazyLock::new(|| {
    let exporter = InMemorySpanExporter::default();
    telemetry::init_traces_to(exporter.clone(), "tester").unwrap();
    exporter
});

/// The trace id and span id of the upstream span that created an event. The consumer's spans use it as parent.
struct Created {
    trace: TraceId,
    span: SpanId,
}

/// Builds an order record with a new trace id and the W3C trace flags `flags`. Also returns the trace id and span id
/// from the record's `traceparent` header.
fn traced(number: i64, flags: &str) -> (Order, Created) {
    let (trace, span) = (Uuid::new_v4().simple().to_string(), &Uuid::new_v4().simple().to_string()[..16]);
    let order = order(number, &[("latte", 1)])
        .with(header::TRACEPARENT, &format!("00-{trace}-{span}-{flags}"))
        .with(header::TRACESTATE, "shop=1");
    let created =
        Created { trace: TraceId::from_hex(&trace).unwrap(), span: SpanId::from_hex(span).unwrap() };
    (order, created)
}

fn of_trace(trace: TraceId) -> Vec<SpanData> {
    let all = SPANS.get_finished_spans().unwrap();
    all.into_iter().filter(|span| span.span_context.trace_id() == trace).collect()
}

fn named(spans: &[SpanData], name: &str) -> Vec<SpanData> {
    spans.iter().filter(|span| span.name == name).cloned().collect()
}

fn attributes(span: &SpanData) -> BTreeMap<&str, String> {
    span.attributes.iter().map(|pair| (pair.key.as_str(), pair.value.to_string())).collect()
}

/// Returns the consumer's `process` spans for the record `order`, whichever trace they belong to.
fn processed(order: &Order) -> Vec<SpanData> {
    let id = &order.headers[header::EVENT_ID];
    let all = SPANS.get_finished_spans().unwrap().into_iter();
    all.filter(|span| {
        span.span_kind == SpanKind::Consumer && attributes(span).get("messaging.message.id") == Some(id)
    })
    .collect()
}

/// Checks the name, kind, parent, links and attributes of the spans.
#[tokio::test]
async fn consumed_event_produces_the_expected_spans() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    let answers = testkit::topic(&testkit::kafka(), None).await;
    let mut settings = inventory.settings("a");
    settings.topics.inventory.clone_from(&answers);
    let (order, created) = traced(1, "01");
    inventory.send(&[order.clone(), order.clone()]).await;
    assert_eq!(inventory.consume_with(settings).await, (1, 1, 0));
    testkit::drain(&inventory.database.url, &testkit::kafka()).await;

    let spans = of_trace(created.trace);
    let process = named(&spans, &format!("process {}", inventory.topic));
    let [first, again] = process.as_slice() else { panic!("{process:#?}") };
    for span in [first, again] {
        assert_eq!((span.parent_span_id, &span.span_kind), (created.span, &SpanKind::Consumer));
        assert!(span.links.iter().any(|link| link.span_context.span_id() == created.span), "{span:#?}");
        assert_eq!(span.span_context.trace_state().header(), "shop=1");
    }
    assert_process_attributes(&attributes(first), &inventory.topic, &order);
    let (found, found_again) = (attributes(first), attributes(again));
    assert_eq!(found_again["brew.message.duplicate"], "true");
    assert!(found["messaging.kafka.offset"] < found_again["messaging.kafka.offset"]);
    assert!(
        !spans.iter().any(|span| span.parent_span_id == again.span_context.span_id()),
        "a duplicate has no child spans"
    );

    let statement = named(&spans, "INSERT reservations");
    assert_eq!(statement[0].parent_span_id, first.span_context.span_id());
    assert_eq!(statement[0].span_kind, SpanKind::Client);
    assert_eq!(attributes(&statement[0])["db.query.summary"], "INSERT reservations");

    let create = named(&spans, &format!("create {answers}"));
    let [create] = create.as_slice() else { panic!("{create:#?}") };
    assert_eq!(
        (create.parent_span_id, &create.span_kind),
        (first.span_context.span_id(), &SpanKind::Producer)
    );
    assert_eq!(attributes(create)["messaging.message.conversation_id"], "order-1");
    let send = named(&spans, &format!("send {answers}"));
    let [send] = send.as_slice() else { panic!("{send:#?}") };
    assert_eq!((send.parent_span_id, &send.span_kind), (create.span_context.span_id(), &SpanKind::Client));
    assert!(send.links.iter().any(|link| link.span_context.span_id() == create.span_context.span_id()));
    for span in [create, send] {
        assert_eq!(attributes(span)["cloudevents.event_type"], "stock.reserved");
    }
    let found = attributes(send);
    assert_eq!(found["brew.outbox.attempt"], "1");
    assert!(found.contains_key("messaging.kafka.offset") && found.contains_key("brew.outbox.wait_ms"));
    assert!(
        !spans.iter().any(|span| attributes(span).contains_key("error.type")),
        "success has no error.type"
    );

    // The `create` span represents appending the stock event to the outbox. The outbox row and the Kafka record must
    // both carry that span's trace context.
    let context = &create.span_context;
    let parent = format!("00-{}-{}-01", context.trace_id(), context.span_id());
    let row = outbox_traceparent(&inventory).await;
    let records = testkit::read(&answers).await;
    assert_eq!(
        (row.as_str(), records[0].header(header::TRACEPARENT)),
        (parent.as_str(), Some(parent.as_str()))
    );
    assert_eq!(records[0].header(header::TRACESTATE), Some("shop=1"));
    spans.iter().for_each(assert_documented);
}

/// The batch starts with duplicates. Their traces must not get the SQL spans.
#[tokio::test]
async fn sql_spans_belong_to_the_trace_of_the_first_new_event_in_a_batch() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    // Every Kafka partition gets at least one of these 40 orders. Whichever partition the new order lands in, an old
    // order therefore comes before it. Consumer group `b` below starts at the first record, so it reads that old order
    // as a duplicate.
    let old: Vec<Order> = (1..=40).map(|number| traced(number, "01").0).collect();
    inventory.send(&old).await;
    assert_eq!(inventory.consume("a").await, (40, 0, 0));
    let (new, created) = traced(41, "01");
    inventory.send(&[new]).await;
    assert_eq!(inventory.consume("b").await, (1, 40, 0));
    assert_eq!(named(&of_trace(created.trace), "INSERT reservations").len(), 1);
}

async fn outbox_traceparent(inventory: &Inventory) -> String {
    let client = inventory.database.client().await;
    client.query_one("select headers->>'traceparent' from outbox", &[]).await.unwrap().get(0)
}

fn assert_process_attributes(found: &BTreeMap<&str, String>, topic: &str, order: &Order) {
    for (key, value) in [
        ("messaging.system", "kafka"),
        ("messaging.operation.name", "process"),
        ("messaging.operation.type", "process"),
        ("messaging.consumer.group.name", "inventory-service"),
        ("messaging.destination.name", topic),
        ("messaging.message.id", &order.headers[header::EVENT_ID]),
        ("messaging.kafka.message.key", "order-1"),
        ("cloudevents.event_type", "order.created"),
        ("brew.message.duplicate", "false"),
    ] {
        assert_eq!(found.get(key).map(String::as_str), Some(value), "{key}");
    }
}

#[tokio::test]
async fn event_with_a_missing_or_malformed_traceparent_is_applied_in_a_new_trace() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    let mut without = order(1, &[("latte", 1)]);
    without.headers.remove(header::TRACEPARENT);
    let malformed = [
        "",
        "seven",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-0AF7651916CD43DD8448EB211C80319C-B7AD6B7169203331-zz",
    ];
    let number = |at: usize| i64::try_from(at).unwrap() + 2;
    let of = |(at, text): (usize, &&str)| order(number(at), &[("latte", 1)]).with(header::TRACEPARENT, text);
    let orders: Vec<Order> = [without].into_iter().chain(malformed.iter().enumerate().map(of)).collect();
    inventory.send(&orders).await;
    assert_eq!(inventory.consume("a").await, (orders.len() as u64, 0, 0));
    let mut traces = Vec::new();
    for order in &orders {
        let parent = order.headers.get(header::TRACEPARENT);
        let spans = processed(order);
        let [span] = spans.as_slice() else { panic!("{parent:?}: {spans:#?}") };
        assert_eq!(span.parent_span_id, SpanId::INVALID, "{parent:?}");
        assert!(span.links.is_empty(), "{parent:?}");
        traces.push(span.span_context.trace_id());
    }
    traces.sort_by_key(|trace| trace.to_bytes());
    traces.dedup();
    assert_eq!(traces.len(), orders.len(), "each event has its own trace");
}

#[tokio::test]
async fn unsampled_event_produces_no_spans_and_the_resulting_outbox_row_is_unsampled_too() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    let (order, created) = traced(1, "00");
    inventory.send(&[order]).await;
    assert_eq!(inventory.consume("a").await, (1, 0, 0));
    assert!(of_trace(created.trace).is_empty());
    let row = outbox_traceparent(&inventory).await;
    assert!(row.starts_with(&format!("00-{}-", created.trace)) && row.ends_with("-00"), "{row}");
}

#[tokio::test]
async fn dead_letter_is_sent_in_the_trace_of_the_failed_record() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    let (order, created) = traced(1, "01");
    inventory.send(&[Order { payload: b"{".to_vec(), ..order }]).await;
    assert_eq!(inventory.consume("a").await, (0, 0, 1));
    let spans = of_trace(created.trace);
    let [dead_letter] = spans.as_slice() else { panic!("{spans:#?}") };
    assert_eq!(dead_letter.name, format!("send {}.inventory-service.dlq", inventory.topic));
    assert_eq!((dead_letter.parent_span_id, &dead_letter.span_kind), (created.span, &SpanKind::Client));
    assert_eq!(attributes(dead_letter)["cloudevents.event_type"], "order.created");
    assert_documented(dead_letter);
}

#[tokio::test]
async fn failed_statement_has_its_sqlstate_but_not_its_message() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    inventory.fail_first_reservation("the shelf has collapsed").await;
    let (order, created) = traced(1, "01");

    inventory.send(&[order]).await;
    assert_eq!(inventory.consume("a").await, (1, 0, 0));

    let spans = of_trace(created.trace);
    let inserts = named(&spans, "INSERT reservations");
    let [failed, retried] = inserts.as_slice() else { panic!("{inserts:#?}") };
    assert!(matches!(failed.status, Status::Error { .. }), "{failed:#?}");
    assert_eq!(attributes(failed)["db.response.status_code"], "P0001");
    assert_eq!(attributes(failed)["error.type"], "P0001");
    assert_eq!(retried.status, Status::Unset);
    assert!(!format!("{spans:?}").contains("collapsed"), "{spans:#?}");
    spans.iter().for_each(assert_documented);
}

#[test]
fn log_line_is_not_copied_into_its_span() {
    LazyLock::force(&SPANS);
    let (order, created) = traced(1, "01");
    let span = telemetry::spans::step("logs");
    telemetry::context::set_parent(&span, &header::trace(|name| order.headers.get(name).map(String::as_str)));

    span.in_scope(|| tracing::warn!(error = "no latte for Ada", "failed"));
    drop(span);

    let spans = of_trace(created.trace);
    assert_eq!(spans.len(), 1);
    assert!(!format!("{spans:?}").contains("Ada"), "{spans:#?}");
}

/// Only server spans and consumer spans may be the root of a trace.
#[tokio::test]
async fn background_polling_starts_no_traces() {
    LazyLock::force(&SPANS);
    let inventory = Inventory::new().await;
    // The consumer joins its group and finds no records. The relay then polls an empty outbox.
    assert_eq!(inventory.consume("a").await, (0, 0, 0));
    testkit::drain(&inventory.database.url, &testkit::kafka()).await;
    for span in SPANS.get_finished_spans().unwrap() {
        if span.parent_span_id == SpanId::INVALID {
            let begins = matches!(span.span_kind, SpanKind::Server | SpanKind::Consumer);
            assert!(begins, "`{}` is a root: {span:#?}", span.name);
        }
    }
}

/// Fails unless docs/operations/telemetry.md documents the span's name and attributes.
fn assert_documented(span: &SpanData) {
    let attributes = attributes(span);
    let operation = attributes.get("messaging.operation.name").map(String::as_str);
    let keys: Vec<&str> = attributes.keys().copied().collect();
    testkit::span_in_docs(&span.name, operation, &keys);
}
