//! An independent reconciliation: reads every database, every topic and the provider's books, and says of each
//! invariant whether it holds. Shares no code with the services beyond the events. Run it when the shop is
//! quiet, or have it wait for that.
//!
//! [`outbox`] checks any single outbox against Kafka, while it runs.

mod acknowledged;
mod audit;
mod evidence;
mod invariants;
pub mod outbox;
mod rest;
mod sources;
mod spool;

pub use acknowledged::{Acknowledged, check_acknowledged};
pub use audit::{Totals, audit};
pub use invariants::{Finding, Verdict};
pub use rest::{Patience, at_rest};
