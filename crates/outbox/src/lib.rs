//! The Postgres side of the transactional outbox. This crate does not depend on Kafka.
//!
//! A service calls [`append_already_locked`] in the transaction of its business change. A relay opens a [`Session`],
//! [polls](Session::poll) for pending rows, [locks their shards](Session::lock_shards) and [fetches](Claim::fetch) the
//! rows. A shard is a group of aggregates, and a claim is the transaction that holds the shard locks. After sending the
//! rows, the relay [settles](Claim::settle) the claim, which marks the acknowledged rows as published and commits.
//! [`migrations()`] returns the migrations that create the tables.

#![allow(unexpected_cfgs, reason = "cargo fuzz sets `fuzzing`")]

pub mod admin;
mod append;
pub mod bridge;
pub mod cdc;
mod claim;
pub mod connection;
pub mod connector;
pub mod drift;
mod error;
pub mod install;
pub mod kafka;
pub mod lane;
pub mod maintenance;
mod pgoutput;
mod quote;
pub mod replicas;
mod requeue_scan;
mod session;
pub mod shared;
mod statements;
pub mod timers;
mod tls;
pub mod wake;
pub mod wal;

pub use append::{Appended, NewEvent, append_already_locked, append_with_spans};
pub use claim::{Blocked, Claim, PendingRow, Settlement, UNREADABLE};
pub use connection::options::SessionOptions;
pub use error::Error;
pub use install::migrations::migrations;
pub use quote::shell_word;
pub use requeue_scan::requeue_late_rows;
pub use session::{Pending, ScanState, Session};
pub use wake::signal::{Wake, WakeOptions};

/// The number of shards. A shard is a group of aggregates that a publisher locks as a unit. The number must never
/// change, because a change would put an aggregate's old and new rows in different shards. The rows could then be
/// published out of order.
pub const SHARDS: i16 = 64;

/// The largest JSON payload that [`append_already_locked`] accepts, in bytes. A broker's default limit is 1 MiB per
/// record, so this leaves space for the headers.
pub const MAX_PAYLOAD_BYTES: usize = 950_000;
