//! The rule for order per aggregate: its records share one partition, and its events first appear in id order.
//!
//! testkit's `history.rs` includes this file by path, so it may use only the standard library.

use std::collections::HashMap;

/// Applies the rule to a topic, one record at a time.
#[derive(Default)]
pub(crate) struct OrderRule {
    /// Maps a record key to the partition of its first record and its highest outbox id so far.
    aggregates: HashMap<Vec<u8>, (i32, i64)>,
}

/// The ways in which one record breaks the rule.
pub(crate) struct Violations {
    /// The aggregate's first record is in another partition.
    pub(crate) wrong_partition: bool,
    /// A later event of the aggregate appeared first.
    pub(crate) out_of_order: bool,
}

impl OrderRule {
    /// Checks the next record. Each partition's records must be passed in offset order.
    ///
    /// `new_id` is the record's outbox id. It is `None` for a duplicate, which may appear after later events.
    pub(crate) fn check(&mut self, key: &[u8], partition: i32, new_id: Option<i64>) -> Violations {
        let (expected, highest_id) = self.aggregates.entry(key.to_vec()).or_insert((partition, i64::MIN));
        let id = new_id.unwrap_or(*highest_id);
        *highest_id = id.max(*highest_id);
        Violations { wrong_partition: partition != *expected, out_of_order: id < *highest_id }
    }
}
