//! The relay: moves outbox rows to Kafka, at least once and in order per aggregate, with any number of replicas.
//!
//! Start reading at `publish/mod.rs`, which has the loop: lock shards, fetch, produce, mark, commit. Three independent
//! modes build on it: `polling/` (the default), `cdc/` and `exactly_once/`. [`run_all`] picks one of them.
//! `connector/` streams a Debezium connector's tables, and uses the loop for the events that it cannot send at once.
//! `shared/` lets idle outboxes sleep, and lets the outboxes of one database share their connections.

mod cdc;
mod compat;
mod connector;
mod databases;
mod drift;
mod driver;
mod exactly_once;
mod gauges;
#[doc(hidden)]
pub mod internal;
mod late_copies;
mod maintenance;
mod metrics;
mod notify_listener;
mod options;
mod overdue;
mod polling;
mod presence;
mod publish;
mod records;
mod seeded_bugs;
mod setup;
mod shared;
mod state_log;
mod timers;
mod tracker;
mod turn;

pub use outbox::Wake;

pub use compat::{Worker, run, run_with_format};
pub use databases::{SharedOptions, run_all};
pub use maintenance::{UpkeepOptions, upkeep};
pub use options::{Delivery, Options, Source, Target, WantedMode};
pub use records::RecordFormat;
use setup::Config;
pub use setup::{Mode, Report, Setup};
pub use turn::{Observer, Published, Turn, TurnError};

/// An error that stops the relay. A failed iteration is a [`TurnError`] instead, and is retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid. There is one message for each violated rule. In [`Mode::UntilDrained`], this includes
    /// a URL that leads to no usable outbox, or to a stopped stream.
    #[error("invalid relay settings: {}", .0.join("; "))]
    Options(Vec<String>),
    /// The relay of the named source may have sent old events after newer ones. It stopped, and could neither repair
    /// their keys in time nor leave that to another replica.
    #[error("sources.{0}: a key of a compacted topic may end on an old event: run `brewctl outbox verify`")]
    LateCopies(String),
    /// A worker panicked, which indicates a bug.
    #[error("a relay worker panicked")]
    Panicked(#[from] tokio::task::JoinError),
}
