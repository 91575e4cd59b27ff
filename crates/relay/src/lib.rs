//! The relay: moves outbox rows to Kafka, at least once and in order per aggregate, with any number of replicas.
//!
//! Start reading at `publish/mod.rs`, which has the loop: lock shards, fetch, produce, mark, commit. Three modes build
//! on it and do not know each other: `polling/` (the default), `cdc/` and `exactly_once/`. [`run`] picks one of them.

mod cdc;
mod compat;
mod driver;
mod exactly_once;
mod gauges;
mod metrics;
mod notify_listener;
mod options;
mod polling;
mod publish;
mod records;
mod seeded_bugs;
mod setup;
mod tracker;
mod turn;
mod upkeep;

pub use outbox::Wake;

pub use compat::Worker;
pub use driver::run;
pub use options::{Delivery, Options, Source, Target, WantedMode};
pub use setup::{Mode, Report, Setup};
pub use turn::{Observer, Published, Turn, TurnError};
pub use upkeep::{UpkeepOptions, upkeep};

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
