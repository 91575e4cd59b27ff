//! Redrives, discards or republishes a selection of outbox rows, waiting events and dead letters.
//!
//! A dry run returns the same [`Outcome`]s as the real action, so it serves as the confirmation. Each change is
//! recorded in the audit trail of the database that it affects.

mod perform;
pub(crate) mod target;

pub use perform::{perform, reroute};
pub use target::{Action, Kind, Outcome, Target};
