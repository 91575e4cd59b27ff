//! Tests that consistent shop data passes every invariant, and that each simulated bug breaks the expected invariant.

use events::topic;

use super::super::evidence::{Order, Row, Stock};
use super::*;

/// Returns consistent rows and records for one completed order and one cancelled order.
fn valid_history() -> Evidence {
    let row = |source: &str, id, order: &str, topic: &str, event_type: &str, event| Row {
        source: source.to_owned(),
        id,
        aggregate: order.to_owned(),
        topic: topic.to_owned(),
        event_id: Uuid::from_u128(event),
        event_type: event_type.to_owned(),
        published: true,
    };
    let rows = vec![
        row("order-service", 1, "order-1", topic::ORDERS, "order.created", 1),
        row("order-service", 2, "order-1", topic::ORDERS, "order.completed", 2),
        row("order-service", 3, "order-2", topic::ORDERS, "order.created", 3),
        row("inventory-service", 1, "order-1", topic::INVENTORY, "stock.committed", 4),
        row("payment-service", 1, "order-1", topic::PAYMENTS, "payment.captured", 5),
    ];
    let records = rows
        .iter()
        .zip(0..)
        .map(|(row, offset)| Record {
            place: format!("{}/0/{offset}", row.topic),
            topic: row.topic.clone(),
            partition: 0,
            partition_count: 0,
            source: row.source.clone(),
            id: row.id,
            event_id: Some(row.event_id),
            key: row.aggregate.clone(),
            payload_hash: row.event_id.as_u64_pair().1,
        })
        .collect();
    let ids = |events: &[u128]| events.iter().map(|event| Uuid::from_u128(*event)).collect::<BTreeSet<_>>();
    let order = |id: &str, status: &str| Order {
        id: id.to_owned(),
        status: status.to_owned(),
        total_minor: 500,
        currency: "EUR".to_owned(),
    };
    let pairs = |pairs: [(&str, &str); 2]| {
        pairs.into_iter().map(|(order, status)| (order.to_owned(), status.to_owned())).collect()
    };
    let totals = |captures, net_minor| LedgerTotals {
        authorizations: 1,
        held: 0,
        captures,
        net_minor,
        currencies: BTreeSet::from(["EUR".to_owned()]),
    };
    Evidence {
        rows,
        records,
        processed: BTreeMap::from([
            ("order-service", ids(&[4, 5])),
            ("inventory-service", ids(&[1, 2, 3])),
            ("payment-service", ids(&[1, 2, 3])),
        ]),
        dead: BTreeSet::new(),
        orders: vec![order("order-1", "completed"), order("order-2", "cancelled")],
        reservations: pairs([("order-1", "committed"), ("order-2", "released")]),
        payments: pairs([("order-1", "captured"), ("order-2", "voided")]),
        stock: vec![Stock { sku: "latte".to_owned(), opening: 10, available: 9, restocked: 1, taken: 2 }],
        ledger: BTreeMap::from([
            ("order-1".to_owned(), totals(1, 500)),
            ("order-2".to_owned(), totals(0, 0)),
        ]),
        open_calls: Vec::new(),
    }
}

fn check(evidence: &Evidence) -> Vec<Finding> {
    let mut findings = unchecked();
    for grouping in [ByEvent, ByAggregate] {
        check_bucket(&mut findings, grouping, evidence);
    }
    findings
}

/// Applies `fault` to the consistent data, and returns the names of the invariants that no longer hold.
fn broken_by(fault: impl FnOnce(&mut Evidence)) -> Vec<&'static str> {
    let mut evidence = valid_history();
    fault(&mut evidence);
    let findings = check(&evidence);
    findings.iter().filter(|finding| !finding.holds()).map(|finding| finding.invariant).collect()
}

/// Also asserts that each invariant had at least one item to check.
#[test]
fn every_invariant_holds_for_consistent_shop_data() {
    assert!(broken_by(|_| {}).is_empty());
    assert!(check(&valid_history()).iter().all(|finding| finding.looked_at > 0));
}

#[test]
fn verdict_of_the_stock_invariant_is_unknown_if_there_is_no_stock_to_check() {
    let broken = broken_by(|evidence| evidence.stock.clear());
    assert_eq!(broken, ["stock adds up: opening + restocked = available + taken"]);
    let mut evidence = valid_history();
    evidence.stock.clear();
    assert!(check(&evidence).iter().any(|finding| finding.verdict() == Verdict::Unknown));
}

#[test]
fn all_invariants_still_hold_if_a_kafka_record_is_duplicated() {
    let repeated = broken_by(|evidence| {
        let first = &evidence.records[0];
        let repeat = Record {
            place: "again".to_owned(),
            topic: first.topic.clone(),
            source: first.source.clone(),
            key: first.key.clone(),

            ..*first
        };
        evidence.records.push(repeat);
    });
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn moved_key_is_in_order_although_its_new_partition_is_read_first() {
    let broken = broken_by(|evidence| {
        evidence.records[1].partition = 7;
        evidence.records[1].partition_count = 9;
        evidence.records.swap(0, 1);
    });
    assert!(broken.is_empty(), "{broken:?}");
}

type Fault = fn(&mut Evidence);

/// Each entry has an invariant, a bug that would break it, and a function that changes the data as that bug would.
const FAULTS: [(&str, &str, Fault); 17] = [
    ("no lost event", "mark before ack", |evidence| {
        evidence.records.remove(4);
    }),
    ("no lost event", "store an order without an event", |evidence| {
        evidence.orders.push(Order { id: "order-3".to_owned(), ..evidence.orders[1].clone() });
    }),
    ("no phantom", "publish a rolled-back row", |evidence| {
        evidence.rows.remove(4);
    }),
    ("no phantom", "publish under another key", |evidence| evidence.records[4].key = "order-2".to_owned()),
    ("copies agree", "send a duplicate with another payload", |evidence| {
        evidence.records[1].event_id = evidence.records[0].event_id;
    }),
    ("order per aggregate", "lock rows instead of shards", |evidence| evidence.records.swap(0, 1)),
    ("effect once", "commit the offset before the effect", |evidence| {
        evidence.processed.insert("inventory-service", BTreeSet::new());
    }),
    ("effect once", "apply an event that was never published", |evidence| {
        evidence.processed.insert("order-service", (0..9).map(Uuid::from_u128).collect());
    }),
    ("effect once", "write an event twice", |evidence| {
        evidence.rows[1].event_type = "order.created".to_owned();
    }),
    ("stock adds up", "release twice", |evidence| evidence.stock[0].available += 1),
    ("stock adds up", "oversell", |evidence| {
        evidence.stock[0].available = -1;
        evidence.stock[0].taken = 12;
    }),
    ("money adds up", "refund twice", |evidence| ledger_of(evidence, "order-1").net_minor = 0),
    ("money adds up", "leave an authorization open", |evidence| ledger_of(evidence, "order-2").held = 1),
    ("money adds up", "charge for an unknown order", |evidence| {
        evidence.ledger.insert("order-9".to_owned(), LedgerTotals::default());
    }),
    ("no double capture", "use a new idempotency key for each retry", |evidence| {
        ledger_of(evidence, "order-1").captures = 2
    }),
    ("none stuck", "drop a reply", |evidence| evidence.orders[0].status = "confirmed".to_owned()),
    ("drained", "stop retrying a row", |evidence| evidence.rows[0].published = false),
];

fn ledger_of<'e>(evidence: &'e mut Evidence, order: &str) -> &'e mut LedgerTotals {
    evidence.ledger.entry(order.to_owned()).or_default()
}

#[test]
fn shop_verification_reports_the_expected_broken_invariant_for_each_simulated_bug() {
    for (invariant, bug, fault) in FAULTS {
        let broken = broken_by(fault);
        assert!(broken.iter().any(|found| found.starts_with(invariant)), "{bug}: only {broken:?}");
    }
    let covered: BTreeSet<&str> = FAULTS.iter().map(|(invariant, _, _)| *invariant).collect();
    assert_eq!(covered.len(), check(&valid_history()).len(), "an invariant has no fault");
}

#[test]
fn every_invariant_has_a_display_title_that_differs_from_its_json_name() {
    for finding in check(&valid_history()) {
        assert_ne!(finding.title(), finding.invariant);
    }
}
