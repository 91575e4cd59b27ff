//! The restore check, which detects that a service's database has lost committed transactions and rebuilds the database
//! from Kafka.
//!
//! * An **incarnation** identifies one copy of the database during one run of the Postgres server. It changes with
//!   every restart, failover or restore. A restore cannot be distinguished from a restart, so every new incarnation is
//!   checked.
//! * A service calls [`Fence::begin`] to start any transaction that relies on the data in its database. The call fails
//!   until the current incarnation has passed the check. This also protects a service that keeps running through a
//!   failover.
//! * The **checkpoint** is a set of Kafka offsets that is stored in the database. The database contains the effect of
//!   every record below those offsets. Restoring a backup also restores the checkpoint that was current when the backup
//!   was taken.
//!
//! The check makes two passes over Kafka. Both start at the checkpoint:
//!
//! 1. It restores the events that are on the service's output topic but missing from its outbox. Each such event
//!    announced a decision, such as a stock reservation. [`Rebuild::adopt`] writes that decision back into the
//!    database. Other services have acted on the decision, so the service must restore it unchanged instead of deciding
//!    again.
//! 2. It **replays** the service's input topics through the inbox. The service makes a decision again only if the
//!    decision's event never reached Kafka.
//!
//! Both passes are idempotent. A check can be interrupted, and several replicas can run it at once.

mod check;
mod checkpoint;
mod deferred;
mod delivery;
mod monitor;
mod rebuild;
mod rounds;
mod store;

pub use delivery::Delivery;
pub use monitor::Monitor;
pub use rebuild::Rebuild;
pub use store::{Fence, record_finding};
