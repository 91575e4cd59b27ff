//! Checks the ordering rule: all records of an aggregate are in one Kafka partition, and its events first appear in the
//! order of their outbox ids.
//!
//! `dev/testkit/src/history.rs` includes this file with `#[path]`, so this file may use only the standard library.

use std::collections::HashMap;

/// Checks a topic against the ordering rule, one record at a time.
#[derive(Default)]
pub(crate) struct OrderRule {
    /// For each record key, the partition of its first record and its highest outbox id so far.
    aggregates: HashMap<Vec<u8>, (i32, i64)>,
}

/// The ways in which one record breaks the ordering rule.
pub(crate) struct Violations {
    /// Whether the record is in a different partition from the first record of its aggregate.
    pub(crate) wrong_partition: bool,
    /// Whether an event of the same aggregate with a higher outbox id appeared before this record.
    pub(crate) out_of_order: bool,
}

impl OrderRule {
    /// Checks the next record. Each partition's records must be passed in offset order.
    ///
    /// `new_id` is the record's outbox id. Pass `None` for a duplicate, because a duplicate is allowed to appear after
    /// later events.
    pub(crate) fn check(&mut self, key: &[u8], partition: i32, new_id: Option<i64>) -> Violations {
        let (expected, highest_id) = self.aggregates.entry(key.to_vec()).or_insert((partition, i64::MIN));
        let id = new_id.unwrap_or(*highest_id);
        *highest_id = id.max(*highest_id);
        Violations { wrong_partition: partition != *expected, out_of_order: id < *highest_id }
    }
}
