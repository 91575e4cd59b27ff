//! The shop's invariants, as pure functions of the database rows and Kafka records in an [`Evidence`].

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use uuid::Uuid;

use super::evidence::{
    Evidence,
    Grouping::{self, ByAggregate, ByEvent},
    LedgerTotals, Record,
};
use crate::shop::{CONSUMERS, SERVICES};

pub(super) const MAX_EXAMPLES: usize = 10_000;

/// The result of checking one invariant.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// The invariant's name, which never changes.
    pub invariant: &'static str,
    /// The number of items that were checked.
    pub(super) looked_at: usize,
    /// Descriptions of up to 10,000 of the violations.
    pub broken: Vec<String>,
    pub(super) violations: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Holds,
    Broken,
    /// There was no data to check.
    Unknown,
}

impl Finding {
    pub(super) fn verdict(&self) -> Verdict {
        match (self.broken.len(), self.looked_at) {
            (0, 0) => Verdict::Unknown,
            (0, _) => Verdict::Holds,
            _ => Verdict::Broken,
        }
    }

    /// Returns the invariant's title for the printed table. The JSON output uses the `invariant` field instead. That
    /// field's text must not change, because scripts depend on it.
    pub fn title(&self) -> &'static str {
        match self.invariant.split(':').next().unwrap_or_default() {
            "no lost event" => "no lost event: every order has an event, every published row is in Kafka",
            "no phantom" => "no phantom: every Kafka record has an outbox row",
            "copies agree" => "copies agree: duplicates have the same key, payload and partition",
            "order per aggregate" => "order per aggregate: events first appear in outbox id order",
            "effect once" => "effect once: each consumer applied each event once",
            "stock adds up" => "stock adds up: opening + restocked = available + reserved + sold",
            "money adds up" => "money adds up: charges match orders, no authorization is open",
            "no double capture" => "no double capture: at most one authorization and capture per order",
            "none stuck" => "none stuck: order, reservation and payment reached matching final states",
            "drained" => "drained: no outbox row or payment provider call is pending",
            _ => self.invariant,
        }
    }

    /// Whether the invariant had data to check and no violation.
    pub fn holds(&self) -> bool {
        self.verdict() == Verdict::Holds
    }
}

/// The valid final states. Each entry has an order status, a reservation status and the allowed payment statuses. An
/// empty status means that the order has no reservation or no payment.
const FINAL_STATES: [(&str, &str, &[&str]); 4] = [
    ("completed", "committed", &["captured"]),
    ("cancelled", "released", &["voided", "declined", "refunded", "cancelled"]),
    ("cancelled", "rejected", &["voided", "declined", "refunded", "cancelled"]),
    // The order timed out before inventory-service had processed it.
    ("cancelled", "", &["", "cancelled", "voided", "declined", "refunded"]),
];

/// The result of running one check on the subset of rows and records that is in memory.
struct Checked {
    count: usize,
    violations: Vec<String>,
}

type Check = (Grouping, fn(&Evidence) -> Checked);

const INVARIANTS: [(&str, &[Check]); 10] = [
    (
        "no lost event: each order told, what is marked in Kafka",
        &[(ByEvent, published_rows_are_in_kafka), (ByAggregate, orders_have_an_event)],
    ),
    ("no phantom: what is in Kafka was committed", &[(ByEvent, no_phantom)]),
    ("copies agree: one event, one content, one partition", &[(ByEvent, copies_agree)]),
    ("order per aggregate: first occurrences by outbox id", &[(ByAggregate, order_per_aggregate)]),
    (
        "effect once: each event applied, each answer given once",
        &[(ByEvent, effect_once), (ByAggregate, no_repeated_event)],
    ),
    ("stock adds up: opening + restocked = available + taken", &[(ByAggregate, stock_adds_up)]),
    ("money adds up: taken is due, nothing is held", &[(ByAggregate, money_adds_up)]),
    ("no double capture: one of each an order", &[(ByAggregate, no_double_capture)]),
    ("none stuck: order, stock and payment agree at rest", &[(ByAggregate, none_stuck)]),
    ("drained: no row pending, no call open", &[(ByAggregate, drained)]),
];

/// Creates an empty result for each invariant. The rows and records are then checked one subset at a time, and
/// [`check_bucket`] adds each subset's counts and violations to these results.
pub(super) fn unchecked() -> Vec<Finding> {
    INVARIANTS
        .map(|(invariant, _)| Finding { invariant, looked_at: 0, broken: Vec::new(), violations: 0 })
        .into()
}

pub(super) fn check_bucket(findings: &mut [Finding], grouping: Grouping, bucket: &Evidence) {
    for (finding, (_, checks)) in findings.iter_mut().zip(INVARIANTS) {
        for (_, check) in checks.iter().filter(|(needs, _)| *needs == grouping) {
            let Checked { count, violations } = check(bucket);
            finding.looked_at += count;
            finding.violations += violations.len();
            finding.broken.extend(violations.into_iter().take(MAX_EXAMPLES - finding.broken.len()));
        }
    }
}

fn published_rows_are_in_kafka(evidence: &Evidence) -> Checked {
    let seen: BTreeSet<Uuid> = evidence.records.iter().filter_map(|record| record.event_id).collect();
    let lost = evidence.rows.iter().filter(|row| row.published && !seen.contains(&row.event_id)).map(|row| {
        format!("{} outbox row {} is marked as published but is not in Kafka", row.source, row.id)
    });
    Checked { count: evidence.rows.len(), violations: lost.collect() }
}

fn orders_have_an_event(evidence: &Evidence) -> Checked {
    let with_event: BTreeSet<&str> = evidence
        .rows
        .iter()
        .filter(|row| row.event_type == "order.created")
        .map(|row| row.aggregate.as_str())
        .collect();
    let without_event = evidence
        .orders
        .iter()
        .filter(|order| !with_event.contains(order.id.as_str()))
        .map(|order| format!("{} has no order.created outbox row", order.id));
    Checked { count: 0, violations: without_event.collect() }
}

fn no_phantom(evidence: &Evidence) -> Checked {
    let rows: BTreeMap<Uuid, (&str, &str)> = evidence
        .rows
        .iter()
        .map(|row| (row.event_id, (row.topic.as_str(), row.aggregate.as_str())))
        .collect();
    let phantom = evidence
        .records
        .iter()
        .filter(|record| {
            let row = record.event_id.and_then(|id| rows.get(&id));
            row != Some(&(record.topic.as_str(), record.key.as_str()))
        })
        .map(|record| format!("{} has no matching outbox row", record.place));
    Checked { count: evidence.records.len(), violations: phantom.collect() }
}

fn copies_agree(evidence: &Evidence) -> Checked {
    let mut first: BTreeMap<Uuid, &Record> = BTreeMap::new();
    let mut broken = Vec::new();
    for record in &evidence.records {
        let Some(id) = record.event_id else { continue };
        let one = *first.entry(id).or_insert(record);
        let same = one.payload_hash == record.payload_hash
            && one.key == record.key
            && (one.partition == record.partition || one.partition_count != record.partition_count);
        if !same {
            broken.push(format!("{} and {} are differing copies of one event", one.place, record.place));
        }
    }
    Checked { count: first.len(), violations: broken }
}

fn order_per_aggregate(evidence: &Evidence) -> Checked {
    let mut last: BTreeMap<(&str, &str, &str), i64> = BTreeMap::new();
    let mut known: BTreeSet<Uuid> = BTreeSet::new();
    let mut broken = Vec::new();

    // The sort is stable, so each partition's records stay in offset order.
    let mut records = Vec::from_iter(&evidence.records);
    records.sort_by_key(|record| record.partition_count);
    for record in records {
        if !record.event_id.is_some_and(|id| known.insert(id)) {
            continue;
        }
        let aggregate = (record.topic.as_str(), record.source.as_str(), record.key.as_str());
        if let Some(before) = last.insert(aggregate, record.id).filter(|before| *before > record.id) {
            broken.push(format!("{}: outbox id {} after {before}", record.place, record.id));
        }
    }
    Checked { count: last.len(), violations: broken }
}

fn effect_once(evidence: &Evidence) -> Checked {
    let (mut looked_at, mut broken) = (0, Vec::new());
    for consumer in SERVICES {
        let published: BTreeSet<Uuid> = evidence
            .records
            .iter()
            .filter(|record| CONSUMERS.contains(&(record.topic.as_str(), consumer)))
            .filter_map(|record| record.event_id)
            .collect();
        let empty = BTreeSet::new();
        let processed = evidence.processed.get(consumer).unwrap_or(&empty);
        // A dead-lettered event need not be in the inbox, but it may be there after a redrive.
        let expected: BTreeSet<&Uuid> = published.iter().filter(|id| !evidence.dead.contains(id)).collect();
        looked_at += expected.len();
        let missing = expected.iter().filter(|id| !processed.contains(id));
        broken.extend(missing.map(|id| format!("{consumer} has not applied {id}")));
        broken.extend(
            processed.difference(&published).map(|id| format!("{consumer} applied {id}, not found in Kafka")),
        );
    }

    Checked { count: looked_at, violations: broken }
}

/// Checks that no order has two events of the same type. Each event type is written by a single handler, once per
/// order. A second event therefore shows that the handler ran twice, even if a unique key prevented a second row in the
/// business tables.
fn no_repeated_event(evidence: &Evidence) -> Checked {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for row in evidence.rows.iter().filter(|row| row.event_type != "unknown") {
        *counts.entry((&row.aggregate, &row.event_type)).or_default() += 1;
    }
    let repeated = counts
        .into_iter()
        .filter(|(_, count)| *count > 1)
        .map(|((order, event), count)| format!("{order} has {count} {event} events"));
    Checked { count: 0, violations: repeated.collect() }
}

fn stock_adds_up(evidence: &Evidence) -> Checked {
    let broken = evidence.stock.iter().filter_map(|stock| {
        let actual = stock.available + stock.taken;
        let expected = stock.opening + stock.restocked;
        (actual != expected || stock.available < 0).then(|| {
            format!(
                "{}: {} available + {} reserved or sold, expected {expected}",
                stock.sku, stock.available, stock.taken
            )
        })
    });
    Checked { count: evidence.stock.len(), violations: broken.collect() }
}

fn money_adds_up(evidence: &Evidence) -> Checked {
    let none = LedgerTotals::default();
    let mut broken: Vec<String> = evidence
        .orders
        .iter()
        .filter_map(|order| {
            let totals = evidence.ledger.get(&order.id).unwrap_or(&none);
            let expected = if order.status == "completed" { order.total_minor } else { 0 };
            let currency_is_good = totals.currencies.iter().all(|currency| *currency == order.currency);
            (totals.net_minor != expected || totals.held != 0 || !currency_is_good).then(|| {
                format!(
                    "{} is {}: {} charged, {expected} due, {} open authorization(s)",
                    order.id, order.status, totals.net_minor, totals.held
                )
            })
        })
        .collect();
    let known: BTreeSet<&str> = evidence.orders.iter().map(|order| order.id.as_str()).collect();
    let unknown = evidence.ledger.keys().filter(|id| !known.contains(id.as_str()));
    broken.extend(unknown.map(|id| format!("the payment ledger has entries for unknown order {id}")));
    Checked { count: evidence.orders.len(), violations: broken }
}

fn no_double_capture(evidence: &Evidence) -> Checked {
    let broken =
        evidence.ledger.iter().filter(|(_, totals)| totals.captures > 1 || totals.authorizations > 1);
    let broken = broken.map(|(id, totals)| {
        format!("{id}: {} authorizations, {} captures", totals.authorizations, totals.captures)
    });
    Checked { count: evidence.ledger.len(), violations: broken.collect() }
}

fn none_stuck(evidence: &Evidence) -> Checked {
    let broken = evidence.orders.iter().filter_map(|order| {
        let reservation = evidence.reservations.get(&order.id).map_or("", String::as_str);
        let payment = evidence.payments.get(&order.id).map_or("", String::as_str);
        let allowed = FINAL_STATES.iter().any(|(status, stock, payments)| {
            *status == order.status && *stock == reservation && payments.contains(&payment)
        });
        (!allowed)
            .then(|| format!("{}: {}, stock {reservation:?}, payment {payment:?}", order.id, order.status))
    });
    Checked { count: evidence.orders.len(), violations: broken.collect() }
}

fn drained(evidence: &Evidence) -> Checked {
    let pending = evidence
        .rows
        .iter()
        .filter(|row| !row.published)
        .map(|row| format!("{} outbox row {} is not published", row.source, row.id));
    let broken = pending.chain(evidence.open_calls.iter().cloned()).collect();
    Checked { count: evidence.rows.len(), violations: broken }
}

#[cfg(test)]
mod tests;
