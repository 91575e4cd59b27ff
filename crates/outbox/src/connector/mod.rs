//! The Postgres side of connector mode, which reads an application's tables from a Debezium connector's replication
//! slot. `docs/design/connector.md` describes the protocol.
//!
//! * A **captured** table is one whose inserted rows are events.
//! * The **spill** is a Brew outbox that stores the events that cannot be sent at once.
//! * An event is **handled** once Kafka has acknowledged it, or the spill has it.
//! * A **gap** is a period whose events the slot may not deliver. It is reported until an operator accepts it.

mod capture;
mod coverage;
mod gap;
mod leader;
mod predecessor;
mod rows;
mod spill;
mod state;
mod status;
mod takeover;
mod transcode;
mod unreadable;

pub use capture::{Definition, captured_tables, row_filters, unpublished_tables};
pub use gap::{Acceptance, Skip, accept_gap};
pub use leader::{Checkpoint, Leader, Visibility};
pub use rows::{Column, EventPosition, Inserted, Reader, SourceRow, Table};
pub use spill::{NO_STORED_ROWS, SPILLED_HEADER, SpillRow, UNKNOWN_KEY, Unsent, check_spill_grant, is_spill};
pub use state::Progress;
pub use status::{Status, status};
pub use takeover::{awaits_connector, check_no_other_writer, check_source, check_state_is_kept, take_over};

fn not_ready(what: impl Into<String>, fix: impl Into<String>) -> crate::Error {
    crate::Error::NotReadyForCdc { what: what.into(), fix: fix.into() }
}
