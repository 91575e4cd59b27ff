//! Functions for operators: inspect an outbox, resolve rejected rows, pause, republish and rename.
//!
//! Every change is recorded in `outbox_decisions`, with the operator's name and reason.

pub(crate) mod audit;
pub(crate) mod compaction;
pub(crate) mod control;
pub(crate) mod explain;
pub(crate) mod finding;
pub(crate) mod holders;
pub(crate) mod kafka_problems;
pub(crate) mod parked;
pub(crate) mod rename;
pub(crate) mod republish;
pub(crate) mod retention;
pub(crate) mod status;
pub(crate) mod stored_repair;
