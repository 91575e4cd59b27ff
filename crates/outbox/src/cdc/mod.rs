//! Change data capture (CDC): reads inserted rows from the WAL in commit order, through a replication slot.
//!
//! * The outbox's [`Mode`] is the publish mode that an operator has requested. The column `outbox_shard.streamed` shows
//!   the mode in effect. A polling publisher cannot claim a shard whose `streamed` is true.
//! * The [`Leader`] is the one replica that reads the slot and publishes. The other replicas stand by.
//! * A **sweep** queries the table for pending rows and publishes them. It covers the rows that the replication stream
//!   does not deliver.
//! * A shard's **epoch** is a counter that increases when its rows become pending again. The leader then runs a sweep.
//!
//! [`Changes`] reads the replication stream, and [`Marks`] marks the rows that were sent. `docs/design/cdc.md`
//! describes the protocol.

mod changes;
mod decode;
mod leader;
pub(crate) mod marks;
mod mode;
mod setup;
pub(crate) mod slot;

pub use changes::Changes;
pub use decode::Change;
#[cfg(any(test, fuzzing))]
pub use decode::decode_pair;
pub use leader::{Leader, StartedStream, StreamStart, StreamStatus};
pub use marks::{Mark, Marks};
pub use mode::{Mode, effective_mode, is_polling, is_streaming, mode, set_mode, stays_polling};
pub use setup::{CdcSetup, PUBLICATION, check_stream, remove_stream, setup_stream};
pub use slot::SlotState;
