//! Checks the shop's invariants against every database, every topic and the payment provider's ledger.
//!
//! The checks are independent of the services' business logic, and share only the event types with it. [`audit()`]
//! needs an idle shop. [`audit_until_settled`] repeats the checks until the orders in progress have finished.

mod acknowledged;
mod audit;
mod evidence;
mod invariants;
mod sources;
mod summary;
mod wait;

pub use acknowledged::{Acknowledged, check_acknowledged};
pub use audit::{Totals, audit};
pub use invariants::Finding;
pub use summary::{exit_code, summary};
pub use wait::{WaitLimits, audit_until_settled};
