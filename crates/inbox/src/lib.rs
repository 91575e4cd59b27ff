//! The inbox applies each event once per consumer, however often Kafka delivers it. This crate does not use Kafka.
//!
//! A consumer handles a batch in one Postgres transaction:
//!
//! 1. [`accept`] inserts the events' ids into `processed_outbox_ids` and reports which events are new.
//! 2. The consumer applies the new events and commits. It commits its Kafka offsets afterwards.
//!
//! A **dead letter** is a record that the consumer could not apply and copied to a dead-letter topic. An operator can
//! discard or **redrive** it. A redrive publishes the record to its original topic again. A record's **original
//! position** is the position at which it was first published, before any redrive.
//!
//! A consumer can let a dead letter **block** its aggregate, by calling [`holds::record_dead_letter`]. The aggregate's
//! later records are then dead-lettered too, until the blocking record is applied or discarded.
//!
//! Every query needs the current schema, so a program first checks [`Schema`].
//!
//! [`run_pruner`] deletes the ids of events that can no longer be redelivered.
//!
//! Consumers in other languages use the same table through the SQL functions that `migrations/0005_sql_inbox.up.sql`
//! describes.

mod accept;
mod arrival;
mod blocked;
pub mod changes;
pub mod decisions;
pub mod discarded;
mod encoding;
mod error;
mod event_id;
pub mod gaps;
pub mod holds;
mod identity;
mod incarnation;
mod migrations;
pub mod offsets;
mod prune;
mod pruning_problem;
pub mod reasons;
mod schema;
mod session;
pub mod stamps;
pub mod status;
pub mod waiting;
pub mod watches;

pub use accept::accept;
pub use arrival::{Accepted, Arrival, Blocker};
pub use encoding::escape_text;
pub use error::Error;
pub use event_id::{envelope_by_event_id, event_uuid, id_in};
pub use identity::{Identity, add_event_ids};
pub use incarnation::INCARNATION;
pub use migrations::migrations;
pub use prune::{Options, check_retention, prune, run_pruner};
pub use pruning_problem::TOPIC_RETENTION_FIX;
pub use schema::Schema;
pub use session::{Parameters, Session, Statements};
