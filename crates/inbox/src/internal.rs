//! Items that only Brew's own crates use. They can change in any release.

use std::{collections::BTreeMap, sync::LazyLock};

use database::internal::with_incarnation;

pub use crate::{
    blocked::held_offsets,
    event_id::id_in,
    offsets::{StoredOffset, count_gaps, describe_gap, record_gap, store_topic_id},
    old_holds::{OldHolds, make_holds_old, original_offset},
    pruning_problem::TOPIC_RETENTION_FIX,
    session::{Parameters, Session, Statements},
    stamps::{Stamp, has_stamps, store_stamps},
    status::{Backlog, ConsumerStatus, OLD_AFTER, backlogs, consumer_status},
    text::{escape_text, stored_text_in},
};

/// The table `inbox_waiting`.
pub mod waiting {
    pub use crate::waiting::*;
}

/// The tables of `brewctl inbox watch`.
pub mod watches {
    pub use crate::watches::*;
}

/// inbox-receiver and the console end a dead letter's reason with this text and the event's id in the inbox.
pub const ID_IN_REASON: &str = "; inbox id ";
/// The ending for a record without the configured id header. Its other headers could hold another event's id.
pub const NO_ID_IN_REASON: &str = "; no inbox id";

/// How a receiver's dead letter ends its reason.
#[must_use]
pub fn reason_ending(id: Option<uuid::Uuid>) -> String {
    id.map_or(NO_ID_IN_REASON.to_owned(), |id| format!("{ID_IN_REASON}{id}"))
}

/// Joins the gaps that have the same cause. Each has the form `POSITION: CAUSE`.
#[must_use]
pub fn merge_gaps(gaps: &[String]) -> Vec<String> {
    let mut positions = BTreeMap::<&str, Vec<&str>>::new();
    for (position, cause) in gaps.iter().map(|gap| gap.split_once(": ").unwrap_or((gap, ""))) {
        positions.entry(cause).or_default().push(position);
    }
    positions.iter().map(|(cause, positions)| format!("{}: {cause}", positions.join(" and "))).collect()
}

/// A query whose result changes whenever the inbox may have lost rows.
pub static INCARNATION: LazyLock<String> =
    LazyLock::new(|| with_incarnation(include_str!("../sql/incarnation.sql")));
