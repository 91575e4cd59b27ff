//! The relay: moves outbox rows to Kafka, at least once and in order per aggregate, with any number of replicas.
//! The only library room where outbox and messaging meet.
//!
//! [`run`] follows the outbox's mode: the polling driver turns [`Worker::drain_once`], the CDC driver reads the
//! database's log and leaves to the same core whatever the log is not enough for.

mod aside;
mod cdc;
mod driver;
mod ears;
mod gauges;
mod lane;
mod marker;
mod next;
mod options;
mod polling;
mod records;
mod tell;
mod turn;
mod upkeep;
mod worker;

pub use outbox::Wake;

pub use driver::{Mode, Report, Setup, run};
pub use options::{Delivery, Options, Source, Target, WantedMode};
pub use turn::{Observer, Published, Turn, TurnError};
pub use upkeep::{UpkeepOptions, upkeep};
pub use worker::Worker;

/// What went wrong with the relay as a whole. What goes wrong in one turn is a [`TurnError`], and tried again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Settings that do not fit together.
    #[error("invalid relay settings: {}", .0.join("; "))]
    Options(Vec<String>),
    /// A worker panicked: a fault of the program.
    #[error("a relay worker panicked")]
    Panicked(#[from] tokio::task::JoinError),
}
