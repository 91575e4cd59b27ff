//! The last steps of every use case that changes an order's status: save the order, record the change in
//! `order_history`, and append the order's events to the outbox.

use std::{collections::BTreeMap, sync::LazyLock};

use events::{Event, OrderId};
use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram},
};
use sea_orm::DatabaseTransaction;
use telemetry::{catalogue, metrics};
use tracing::Span;
use uuid::Uuid;

use crate::{
    Error,
    domain::{Input, Saga, Step},
    store::sagas::{self, HistoryRow, Locked},
};

static STATUS_CHANGES: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::ORDER_MOVES));

static TIME_TO_FINAL: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::ORDER_FINAL));

/// The state transitions of one order, with their cause and their trace context.
pub(super) struct Transitions {
    pub(super) order_id: OrderId,
    pub(super) steps: Vec<Step>,
    pub(super) cause: String,
    pub(super) event_id: Option<Uuid>,
    pub(super) trace: BTreeMap<String, String>,
}

/// Applies `input` to each of the locked orders in `before`, and saves the transitions. Their events continue each
/// order's own trace.
pub(super) async fn apply_to_all(
    tx: &DatabaseTransaction,
    topic: &str,
    before: &BTreeMap<OrderId, Locked>,
    input: Input<'_>,
    cause: &str,
) -> Result<(), Error> {
    let mut after = before.clone();
    let mut transitions = Vec::new();
    for (order_id, locked) in &mut after {
        transitions.push(Transitions {
            order_id: *order_id,
            steps: locked.saga.apply(input)?,
            cause: cause.to_owned(),
            event_id: None,
            trace: locked.trace.clone(),
        });
    }
    save_transitions(tx, topic, before, &after, &transitions).await
}

/// Saves the orders in `after` that differ from `before`. Records each transition in `order_history`, and appends its
/// event to the outbox for `topic`.
pub(super) async fn save_transitions(
    tx: &DatabaseTransaction,
    topic: &str,
    before: &BTreeMap<OrderId, Locked>,
    after: &BTreeMap<OrderId, Locked>,
    transitions: &[Transitions],
) -> Result<(), Error> {
    let changed: Vec<&Saga> = after
        .values()
        .filter(|one| before.get(&one.saga.order_id) != Some(one))
        .map(|one| &one.saga)
        .collect();
    sagas::save(tx, changed).await?;

    let mut history = Vec::new();
    let mut events = Vec::new();
    for one in transitions {
        for step in &one.steps {
            let (order_id, cause, event_id) = (one.order_id, one.cause.clone(), one.event_id);
            history.push(HistoryRow { step, order_id, cause, event_id });
            events.push(shop_service::outbox_row(topic, &step.event, one.trace.clone())?);
        }
    }
    sagas::insert_history(tx, &history).await?;
    record_metrics(&history, before);

    let appended = outbox::append_with_spans(tx, events).await?;
    for (span, row) in appended.spans.iter().zip(&history) {
        record_status(span, row.step);
    }
    Ok(())
}

/// The event's `create` span is in the order's own trace, whereas a statement's span serves the whole batch.
fn record_status(create_span: &Span, step: &Step) {
    create_span.record("brew.order.status", step.to.as_str());
    if let Event::OrderCancelled(cancelled) = &step.event {
        create_span.record("brew.order.cancel_reason", cancelled.reason.as_str());
    }
}

/// Records two metrics: the number of status changes, and how long each order took to reach a final status. This runs
/// before the commit, so a transaction that is rolled back and retried is counted twice.
fn record_metrics(history: &[HistoryRow<'_>], before: &BTreeMap<OrderId, Locked>) {
    for row in history.iter().filter(|row| row.step.from != row.step.to) {
        let status = [KeyValue::new("status", row.step.to.as_str())];
        STATUS_CHANGES.add(1, &status);
        if let (true, Some(locked)) = (row.step.to.is_final(), before.get(&row.order_id)) {
            TIME_TO_FINAL.record(locked.age_s, &status);
        }
    }
}
