//! Reports and changes the state that a consumer keeps in its database.

pub(crate) mod access;
pub(crate) mod changes;
pub(crate) mod control;
pub(crate) mod decide;
pub(crate) mod group;
pub(crate) mod names;
pub(crate) mod preconditions;
pub(crate) mod profile;
mod results;
pub(crate) mod statuses;

pub use access::open_migrated;
pub use changes::{Stop, awaiting_replay, undo_advice};
pub use control::{Control, control_consumer, control_in_database, describe_pause, retire_topic};
pub use decide::{WaitingSelection, decide_waiting, unserved_topics};
pub use group::{GroupState, SimilarGroup};
pub use names::{active_consumers, knows_consumer};
pub use results::{ConsumerResult, EventIds, EventState, consumer_results, failed_event_ids};
pub use statuses::consumer_statuses;
