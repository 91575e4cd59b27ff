//! The Postgres side of the transactional outbox. This crate does not depend on Kafka.
//!
//! A service calls [`append_already_locked`] in the transaction of its business change. A relay opens a [`Session`],
//! [polls](Session::poll) for pending rows, [locks their shards](Session::lock_shards) and [fetches](Claim::fetch) the
//! rows. A shard is a group of aggregates, and a claim is the transaction that holds the shard locks. After sending the
//! rows, the relay [settles](Claim::settle) the claim, which marks the acknowledged rows as published and commits.
//! [`migrations()`] returns the migrations that create the tables.

#![allow(unexpected_cfgs, reason = "cargo fuzz sets `fuzzing`")]

mod admin;
mod append;
pub mod bridge;
mod cdc;
mod claim;
mod compat;
mod connection;
mod connector;
mod drift;
mod error;
mod install;
#[doc(hidden)]
pub mod internal;
mod lane;
mod maintenance;
mod pgoutput;
mod quote;
mod replicas;
mod requeue_scan;
mod session;
#[doc(hidden)]
pub mod shared;
mod statements;
mod timers;
mod tls;
mod wake;
mod wal;

pub use admin::{
    control::{enable_binary, pause},
    explain::{Explanation, explain},
    parked::{Action, Parked, RowSelector, decide, parked},
    rename::rename,
    republish::{Selection, republish, require_unambiguous_ids},
    status::{Gauges, Status, denied_topics, gauges, has_pending_older_than, status},
};
pub use append::{NewEvent, append_already_locked};
#[cfg(fuzzing)]
pub use cdc::decode_pair;
pub use cdc::{
    Batch, CdcSetup, Change, Changes, Leader, Mark, Marks, Mode, PUBLICATION, SlotState, StartedStream,
    StreamStart, StreamStatus, check_stream, effective_mode, is_streaming, mode, remove_stream, set_mode,
    setup_stream,
};
pub use claim::{Blocked, Claim, PendingRow, Settlement};
pub use compat::*;
pub use connection::{connect_to, is_direct, options::SessionOptions};
pub use database::Decider;
pub use error::Error;
pub use install::{
    adopt, grant_roles_sql, hidden_tables, install, install_sql,
    migrations::migrations,
    missing_migrations,
    repair::{check_fixed_rows, has_foreign_table, is_inbox_only},
};
pub use lane::{CaughtUp, LANES, Progress, lane_of};
pub use maintenance::{MaintenanceOptions, MaintenanceReport, maintain_partitions};
pub use replicas::{Replica, replicas};
pub use requeue_scan::requeue_late_rows;
pub use session::{Pending, Session};
pub use wake::{Wake, WakeOptions, listen, notify, notify_queue_usage};

/// The number of shards. A shard is a group of aggregates that a publisher locks as a unit. The number must never
/// change, because a change would put an aggregate's old and new rows in different shards. The rows could then be
/// published out of order.
pub const SHARDS: i16 = 64;

/// The largest JSON payload that [`append_already_locked`] accepts, in bytes. A broker's default limit is 1 MiB per
/// record, so this leaves space for the headers.
pub const MAX_PAYLOAD_BYTES: usize = 950_000;
