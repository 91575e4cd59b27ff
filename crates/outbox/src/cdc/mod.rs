//! Change data capture (CDC): reads inserted rows from the WAL in commit order, through a replication slot.
//!
//! * The outbox's [`Mode`] is the publish mode that an operator has requested. `outbox_shard.streamed` is the mode in
//!   effect. A polling publisher cannot claim a streamed shard.
//! * The [`Leader`] is the one replica that reads the slot and publishes. The other replicas stand by.
//! * A **sweep** publishes the pending rows from the table. It covers the rows that the stream does not deliver.
//! * A shard's **epoch** increases when its rows become pending again. The leader then runs a sweep.
//!
//! [`Changes`] reads the stream, and [`Marks`] marks the rows that were sent. `docs/design/cdc.md` has the protocol.

mod changes;
mod decode;
mod leader;
mod marks;
mod mode;
mod setup;
mod slot;

pub use changes::{Batch, Changes};
pub use decode::Change;
#[cfg(fuzzing)]
pub use decode::decode_pair;
pub use leader::{Leader, StartedStream, StreamStart, StreamStatus};
pub use marks::{Mark, Marks};
pub use mode::{Mode, effective_mode, is_streaming, mode, set_mode};
pub use setup::{CdcSetup, PUBLICATION, check_stream, remove_stream, setup_stream};
pub use slot::SlotState;
