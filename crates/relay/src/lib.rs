//! The relay: moves outbox rows to Kafka, at least once and in order per aggregate, with any number of replicas.
//!
//! Start reading at `publish/mod.rs`, which has the loop: lock shards, fetch, produce, mark, commit. Three independent
//! modes build on it: `polling/` (the default), `cdc/` and `exactly_once/`. [`run`] picks one of them.
//! `connector/` streams a Debezium connector's tables, and uses the loop for the events that it cannot send at once.
//! `routing/` chooses the partitions for all of them, by the layouts that the outbox has stored.
//! `shared/` lets idle outboxes sleep, and lets the outboxes of one database share their connections.

pub mod connector;

mod cdc;
mod databases;
mod drift;
mod driver;
mod error;
mod exactly_once;
mod gauges;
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
mod report;
mod requeue_scan;
mod routing;
mod seeded_bugs;
mod setup;
mod shared;
mod source;
mod state_log;
mod suspects;
mod timers;
mod tracker;
mod turn;
mod upkeep_options;
mod worker;

pub use databases::run;
pub use error::Error;
pub use options::Options;
pub use records::RecordFormat;
pub use report::Report;
pub use setup::{Mode, Setup};
pub use source::{Delivery, Source, WantedMode};
pub use turn::{Observer, Published, Turn, TurnError};
pub use upkeep_options::UpkeepOptions;
pub use worker::Worker;
