//! Items that only Brew's own crates use. They can change in any release.

pub use crate::monitor::{Finding, Level, Report, check_once};
