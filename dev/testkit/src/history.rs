//! Summarises a topic's records, so that tests can check for lost, duplicated and reordered events.

// The benchmark in the `lab` crate checks event order with the same code. Including the file here avoids a dependency
// on that whole crate.
#[path = "../../lab/src/bench/order_rule.rs"]
mod order_rule;

use std::collections::{BTreeMap, BTreeSet};

use events::header;
use messaging::Received;

use order_rule::OrderRule;

/// A summary of all records in a topic.
#[derive(Debug, Default)]
pub struct History {
    /// The distinct outbox ids.
    pub ids: BTreeSet<i64>,
    /// The number of records that repeat an earlier outbox id.
    pub repeats: usize,
    /// Each aggregate's outbox ids, in the order of their first occurrence.
    pub first_seen: BTreeMap<String, Vec<i64>>,
}

/// Summarises `records`, which must be in offset order within each partition.
///
/// # Panics
/// Panics if a record lacks the `outbox-id` or `aggregate-id` header, if its key differs from its aggregate id, or if
/// one aggregate appears in two partitions.
#[must_use]
pub fn history(records: &[Received]) -> History {
    let mut history = History::default();
    let mut order = OrderRule::default();
    for record in records {
        let aggregate = record.header(header::AGGREGATE_ID).expect("an aggregate id");
        let id: i64 = record.header(header::OUTBOX_ID).expect("an outbox id").parse().unwrap();
        assert_eq!(record.key, aggregate.as_bytes());
        let violations = order.check(&record.key, record.partition, None);
        assert!(!violations.wrong_partition, "{aggregate} is in two partitions");
        if history.ids.insert(id) {
            history.first_seen.entry(aggregate.to_owned()).or_default().push(id);
        } else {
            history.repeats += 1;
        }
    }
    history
}

impl History {
    /// Returns the aggregates in which a later event first appeared before an earlier one.
    #[must_use]
    pub fn out_of_order(&self) -> Vec<&str> {
        let mut order = OrderRule::default();
        let mut is_inverted = |key: &str, id| order.check(key.as_bytes(), 0, Some(id)).out_of_order;
        let inverted = self.first_seen.iter().filter(|(key, ids)| ids.iter().any(|id| is_inverted(key, *id)));
        inverted.map(|(key, _)| key.as_str()).collect()
    }
}
