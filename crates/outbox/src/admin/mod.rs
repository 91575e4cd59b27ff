//! Functions for operators: inspect an outbox, resolve rejected rows, pause, republish and rename.
//!
//! Every change is recorded in `outbox_decisions`, with the operator's name and reason.

pub(crate) mod audit;
mod compaction;
mod control;
mod explain;
pub mod finding;
pub(crate) mod holders;
mod kafka_problems;
mod parked;
mod rename;
mod republish;
mod retention;
mod status;
mod stored_repair;

pub use compaction::{Newest, RowTopics, newest_of_keys, superseded_topics, topics_of};
pub use control::{enable_binary, pause};
pub use explain::{Explanation, explain};
pub use holders::lingering_writer;
pub use kafka_problems::{WaitingTopic, recent_kafka_problem, store_kafka_problem, waiting_topics};
pub use parked::{Action, Parked, RowSelector, decide, parked, reroute};
pub use rename::{rename, source_name};
pub use republish::{SelectedRows, Selection, count_selected, republish, require_unambiguous_ids};
pub use retention::{Retained, retained};
pub use status::{Gauges, Status, describe_pause, gauges, has_pending_older_than, pause_reason, status};
pub use stored_repair::store_repair;
