//! Checks the shop's invariants against every database, every topic and the payment provider's ledger.
//!
//! The check is independent of the services: it shares only the event types with them. [`audit()`] needs an idle shop,
//! and [`audit_until_settled`] waits for orders in progress.

mod acknowledged;
mod audit;
mod evidence;
mod invariants;
mod sources;
mod wait;

pub use acknowledged::{Acknowledged, check_acknowledged};
pub use audit::{Totals, audit};
pub use invariants::{Finding, Verdict};
pub use wait::{WaitLimits, audit_until_settled};
