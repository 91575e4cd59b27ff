//! The invariants, each over the evidence alone.

use std::collections::{BTreeMap, BTreeSet};

use events::topic;
use serde::Serialize;
use uuid::Uuid;

use super::evidence::{
    Booked, Evidence,
    Grouping::{self, ByAggregate, ByEvent},
    Record,
};

pub(super) const MAX_EXAMPLES: usize = 10_000;

/// What became of one invariant.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// Its fixed name.
    pub invariant: &'static str,
    /// How many things it was held against. An invariant over nothing is not shown to hold.
    pub looked_at: usize,
    /// Up to 10,000 of the violations.
    pub broken: Vec<String>,
    /// The number of violations.
    pub violations: usize,
}

/// What is known of an invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// No violation was found.
    Holds,
    /// At least one violation was found.
    Broken,
    /// There was nothing to hold it against.
    Unknown,
}

impl Finding {
    /// Whether the invariant holds, is broken, or had no data.
    pub fn verdict(&self) -> Verdict {
        match (self.broken.len(), self.looked_at) {
            (0, 0) => Verdict::Unknown,
            (0, _) => Verdict::Holds,
            _ => Verdict::Broken,
        }
    }

    /// The text shown in the table. Scripts match on `invariant` in the JSON output, so that value is fixed.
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

    /// Whether it was checked and has no violation.
    pub fn holds(&self) -> bool {
        self.verdict() == Verdict::Holds
    }
}

/// What order, reservation and payment may be together at rest.
const TRIPLES: [(&str, &str, &[&str]); 4] = [
    ("completed", "committed", &["captured"]),
    ("cancelled", "released", &["voided", "declined", "refunded", "cancelled"]),
    ("cancelled", "rejected", &["voided", "declined", "refunded", "cancelled"]),
    // A timeout before anything was heard of the order.
    ("cancelled", "", &["", "cancelled", "voided", "declined", "refunded"]),
];

/// The result of one check on one bucket.
struct Checked {
    count: usize,
    violations: Vec<String>,
}

impl Checked {
    fn new(count: usize, violations: Vec<String>) -> Self {
        Self { count, violations }
    }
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
        &[(ByEvent, effect_once), (ByAggregate, no_repeated_answer)],
    ),
    ("stock adds up: opening + restocked = available + taken", &[(ByAggregate, stock_adds_up)]),
    ("money adds up: taken is due, nothing is held", &[(ByAggregate, money_adds_up)]),
    ("no double capture: one of each an order", &[(ByAggregate, no_double_capture)]),
    ("none stuck: order, stock and payment agree at rest", &[(ByAggregate, none_stuck)]),
    ("drained: no row pending, no call open", &[(ByAggregate, drained)]),
];

/// A finding for each invariant, for [`check_bucket`] to add to.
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

fn seen(evidence: &Evidence) -> BTreeSet<Uuid> {
    evidence.records.iter().filter_map(|record| record.event_id).collect()
}

fn published_rows_are_in_kafka(evidence: &Evidence) -> Checked {
    let seen = seen(evidence);
    let lost = evidence.rows.iter().filter(|row| row.published && !seen.contains(&row.event_id)).map(|row| {
        format!("{} outbox row {} is marked as published but is not in Kafka", row.source, row.id)
    });
    Checked::new(evidence.rows.len(), lost.collect())
}

fn orders_have_an_event(evidence: &Evidence) -> Checked {
    let told: BTreeSet<&str> = evidence
        .rows
        .iter()
        .filter(|row| row.event_type == "order.created")
        .map(|row| row.aggregate.as_str())
        .collect();
    let untold = evidence
        .orders
        .iter()
        .filter(|order| !told.contains(order.id.as_str()))
        .map(|order| format!("{} has no order.created outbox row", order.id));
    Checked::new(0, untold.collect())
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
    Checked::new(evidence.records.len(), phantom.collect())
}

fn copies_agree(evidence: &Evidence) -> Checked {
    let mut first: BTreeMap<Uuid, &Record> = BTreeMap::new();
    let mut broken = Vec::new();
    for record in &evidence.records {
        let Some(id) = record.event_id else { continue };
        let one = *first.entry(id).or_insert(record);
        let same = one.payload_hash == record.payload_hash
            && one.key == record.key
            && one.partition == record.partition;
        if !same {
            broken.push(format!("{} and {} are differing copies of one event", one.place, record.place));
        }
    }
    Checked::new(first.len(), broken)
}

fn order_per_aggregate(evidence: &Evidence) -> Checked {
    let mut last: BTreeMap<(&str, &str, &str), i64> = BTreeMap::new();
    let mut known: BTreeSet<Uuid> = BTreeSet::new();
    let mut broken = Vec::new();
    for record in &evidence.records {
        if !record.event_id.is_some_and(|id| known.insert(id)) {
            continue;
        }
        let aggregate = (record.topic.as_str(), record.source.as_str(), record.key.as_str());
        let before = last.insert(aggregate, record.id);
        if before.is_some_and(|before| before > record.id) {
            broken.push(format!(
                "{}: outbox id {} after {}",
                record.place,
                record.id,
                before.unwrap_or_default()
            ));
        }
    }
    Checked::new(last.len(), broken)
}

fn effect_once(evidence: &Evidence) -> Checked {
    let reads: [(&str, &[&str]); 3] = [
        ("order-service", &[topic::INVENTORY, topic::PAYMENTS]),
        ("inventory-service", &[topic::ORDERS]),
        ("payment-service", &[topic::ORDERS]),
    ];
    let (mut looked_at, mut broken) = (0, Vec::new());
    for (consumer, topics) in reads {
        let told: BTreeSet<Uuid> = evidence
            .records
            .iter()
            .filter(|record| topics.contains(&record.topic.as_str()))
            .filter_map(|record| record.event_id)
            .collect();
        let empty = BTreeSet::new();
        let processed = evidence.processed.get(consumer).unwrap_or(&empty);
        // A dead letter may be waited for, or redriven and applied.
        let expected: BTreeSet<&Uuid> = told.iter().filter(|id| !evidence.dead.contains(id)).collect();
        looked_at += expected.len();
        let missing = expected.iter().filter(|id| !processed.contains(id));
        broken.extend(missing.map(|id| format!("{consumer} has not applied {id}")));
        broken.extend(
            processed.difference(&told).map(|id| format!("{consumer} applied {id}, not found in Kafka")),
        );
    }

    Checked::new(looked_at, broken)
}

/// Each event of an order is the one effect of one handler, and no order has two of a type: a second is work done
/// twice, also where the business tables' keys have hidden it.
fn no_repeated_answer(evidence: &Evidence) -> Checked {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for row in evidence.rows.iter().filter(|row| row.event_type != "unknown") {
        *counts.entry((&row.aggregate, &row.event_type)).or_default() += 1;
    }
    let repeated = counts
        .into_iter()
        .filter(|(_, count)| *count > 1)
        .map(|((order, event), count)| format!("{order} has {count} {event} events"));
    Checked::new(0, repeated.collect())
}

fn stock_adds_up(evidence: &Evidence) -> Checked {
    let broken = evidence.stock.iter().filter_map(|stock| {
        let there = stock.available + stock.taken;
        let wanted = stock.opening + stock.restocked;
        (there != wanted || stock.available < 0).then(|| {
            format!(
                "{}: {} available + {} reserved or sold, expected {wanted}",
                stock.sku, stock.available, stock.taken
            )
        })
    });
    Checked::new(evidence.stock.len(), broken.collect())
}

fn money_adds_up(evidence: &Evidence) -> Checked {
    let none = Booked::default();
    let mut broken: Vec<String> = evidence
        .orders
        .iter()
        .filter_map(|order| {
            let booked = evidence.booked.get(&order.id).unwrap_or(&none);
            let wanted = if order.status == "completed" { order.total_minor } else { 0 };
            let currency_is_good = booked.currencies.iter().all(|currency| *currency == order.currency);
            (booked.net_minor != wanted || booked.held != 0 || !currency_is_good).then(|| {
                format!(
                    "{} is {}: {} charged, {wanted} due, {} open authorization(s)",
                    order.id, order.status, booked.net_minor, booked.held
                )
            })
        })
        .collect();
    let known: BTreeSet<&str> = evidence.orders.iter().map(|order| order.id.as_str()).collect();
    let strangers = evidence.booked.keys().filter(|id| !known.contains(id.as_str()));
    broken.extend(strangers.map(|id| format!("the payment ledger has entries for unknown order {id}")));
    Checked::new(evidence.orders.len(), broken)
}

fn no_double_capture(evidence: &Evidence) -> Checked {
    let broken =
        evidence.booked.iter().filter(|(_, booked)| booked.captures > 1 || booked.authorizations > 1);
    let broken = broken.map(|(id, booked)| {
        format!("{id}: {} authorizations, {} captures", booked.authorizations, booked.captures)
    });
    Checked::new(evidence.booked.len(), broken.collect())
}

fn none_stuck(evidence: &Evidence) -> Checked {
    let broken = evidence.orders.iter().filter_map(|order| {
        let reservation = evidence.reservations.get(&order.id).map_or("", String::as_str);
        let payment = evidence.payments.get(&order.id).map_or("", String::as_str);
        let allowed = TRIPLES.iter().any(|(status, stock, payments)| {
            *status == order.status && *stock == reservation && payments.contains(&payment)
        });
        (!allowed)
            .then(|| format!("{}: {}, stock {reservation:?}, payment {payment:?}", order.id, order.status))
    });
    Checked::new(evidence.orders.len(), broken.collect())
}

fn drained(evidence: &Evidence) -> Checked {
    let pending = evidence
        .rows
        .iter()
        .filter(|row| !row.published)
        .map(|row| format!("{} outbox row {} is not published", row.source, row.id));
    let broken = pending.chain(evidence.open_calls.iter().cloned()).collect();
    Checked::new(evidence.rows.len(), broken)
}

#[cfg(test)]
mod tests;
