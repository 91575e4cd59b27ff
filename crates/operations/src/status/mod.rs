//! Samples the outboxes and the consumers, and turns the samples into findings.
//!
//! [`check_once`] does both for `brewctl status`. The console calls the two readers and the [`Judge`] repeatedly.
//! A value that could not be read is reported as a problem. It never appears as zero.
//!
//! Sampling handles no events, so these functions return unboxed futures. The crates that await them then compile them,
//! without optimisation (see the release profile in the root Cargo.toml).

mod consumers;
mod dead_letters;
mod finding;
mod followed;
mod group;
mod history;
mod judge;
mod kind;
mod lag;
mod layouts;
mod losses;
mod newcomers;
mod once;
mod outboxes;
mod partitions;
mod shop;

pub use consumers::{ConsumerReader, Consumers};
pub use finding::{Finding, Level};
pub use group::{Consumer, Doubt, Warning};
pub use history::History;
pub use judge::Judge;
pub use kind::Kind;
pub use newcomers::{Example, Newcomer};
pub use once::{Report, check_once};
pub use outboxes::{Backlog, Histories, Outbox, OutboxReader, Replica, State};
