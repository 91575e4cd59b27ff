//! The state that connector mode stores in `outbox_stream.connector`, and the check that the slot still continues it.

use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_postgres::{Client, types::Json};

use super::{Definition, EventPosition, capture::Capture, not_ready};
use crate::{Error, SlotState};

const GAP_FIX: &str = "correct the cause, note the time so that you can insert the missed events again, and with the \
    publisher's login run: brewctl outbox accept-gap --why REASON";
pub(super) const FOREIGN_SLOT_FIX: &str = "if this database replaces the slot's database, publish the slot's events \
    there and then drop the slot; otherwise correct the database URL, slot.name or plugin.name";

/// How far the stream is handled.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Progress {
    /// The stream resumes here. It is 0 until Brew has first read the slot.
    pub lsn: u64,
    /// The last handled event, which can be in the middle of a transaction. A replay skips the events up to this one.
    pub last_event: EventPosition,
    /// Every event that was committed before this time is handled.
    #[serde(with = "time::serde::rfc3339")]
    pub complete_at: OffsetDateTime,
}

#[derive(Serialize, Deserialize)]
pub(super) struct State {
    pub(super) definition: Definition,
    pub(super) capture: Capture,
    pub(super) progress: Progress,
    /// `complete_at` starts at this time, although the connector may have stopped much earlier.
    #[serde(with = "time::serde::rfc3339")]
    pub(super) taken_over_at: OffsetDateTime,
    /// The cause of a gap. It is stored because undoing the cause does not bring the events back.
    pub(super) gap: Option<String>,
}

impl State {
    /// Returns `None` unless the search path has an outbox in connector mode, and this role may read its state.
    pub(super) async fn load(client: &Client) -> Result<Option<Self>, Error> {
        let is_readable = "
            select from pg_attribute
             where attrelid = to_regclass('outbox_stream') and attname = 'connector'
               and has_table_privilege(attrelid, 'select') and not row_security_active(attrelid)";
        if client.query_typed(is_readable, &[]).await?.is_empty() {
            return Ok(None);
        }
        let rows = client
            .query_typed("select connector from outbox_stream where connector is not null", &[])
            .await?;
        rows.first().map(|row| Ok(row.try_get::<_, Json<Self>>(0)?.0)).transpose()
    }

    /// Returns why `slot` may not deliver every event after the stored position.
    pub(super) fn find_gap(&self, slot: &SlotState, capture: &Capture) -> Option<String> {
        let Definition { slot: name, publication, .. } = &self.definition;
        let found = match slot {
            SlotState::Missing | SlotState::Making { .. } => Some(format!("the slot {name} is missing")),
            SlotState::Lost(why) => Some(format!("the slot {name} is lost, because {why}")),
            SlotState::Foreign(what) => Some(format!("the slot {name} is {what}")),
            _ if capture.cluster != self.capture.cluster => {
                Some("the database has moved to another cluster".into())
            }
            SlotState::Usable { confirmed, .. }
                if self.progress.lsn > 0 && *confirmed > self.progress.lsn =>
            {
                Some(format!("the slot {name} is ahead of Brew's position"))
            }
            _ if capture.omission.is_some() => capture.omission.clone(),
            _ if capture.publication_version != self.capture.publication_version => {
                Some(format!("the publication {publication}, or the set of captured tables, has changed"))
            }
            SlotState::Usable { .. } => None,
        };
        found.or_else(|| self.gap.clone())
    }

    pub(super) fn describe_gap(&self, cause: &str) -> String {
        let since = match self.progress.complete_at {
            time if time == self.taken_over_at => "the connector's last event".to_owned(),
            time => time.format(&Rfc3339).unwrap_or_default(),
        };
        format!("{cause}; events that the slot has missed since {since} cannot be recovered from the WAL")
    }

    /// Fails if the stream must not pass the stored position.
    pub(super) fn check(&self, slot: &SlotState, capture: &Capture) -> Result<(), Error> {
        match self.find_gap(slot, capture) {
            Some(cause) if matches!(slot, SlotState::Foreign(_)) => {
                Err(not_ready(self.describe_gap(&cause), FOREIGN_SLOT_FIX))
            }
            Some(cause) => Err(not_ready(self.describe_gap(&cause), GAP_FIX)),
            None => capture.require_tables(),
        }
    }
}

impl Capture {
    pub(super) fn require_tables(&self) -> Result<(), Error> {
        if self.tables.is_empty() {
            return Err(not_ready(
                "the connector captures no table",
                "create it, or correct table.include.list",
            ));
        }
        Ok(())
    }
}
