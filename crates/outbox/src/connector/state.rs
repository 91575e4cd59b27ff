//! The state that connector mode stores in `outbox_stream.connector`, and the check that the slot still continues it.

use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_postgres::{Client, types::Json};

use super::{
    Definition, EventPosition,
    capture::publication_versions,
    coverage::{Catalog, Cause, Coverage},
    not_ready,
};
use crate::{Error, SlotState};

const GAP_FIX: &str = "note the time so that you can insert the missed events again, and with the publisher's login \
    run: brewctl outbox accept-gap --why REASON";
const SKIP_FIX: &str = "or discard all unread events with `brewctl outbox accept-gap --from-now`";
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
    /// Before version 18, Postgres cannot decode a change that was made while the publication did not exist.
    #[serde(default)]
    pub(super) is_undecodable: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Capture {
    /// The OIDs of the captured tables. The slot may have unread rows of a table that was renamed and then dropped.
    pub(super) tables: Vec<u32>,
    /// The system identifier. An LSN means nothing in another cluster.
    pub(super) cluster: i64,
    /// Version 1.2.0 compares this text, and stores no `coverage`.
    publication_version: String,
    pub(super) coverage: Option<Coverage>,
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

    pub(super) async fn catalog(&self, client: &Client) -> Result<Catalog, Error> {
        let mut catalog = self.definition.catalog(client, &self.capture.tables).await?;
        if catalog.cluster != self.capture.cluster {
            // In another cluster, the stored OIDs may belong to any table.
            return self.definition.catalog(client, &[]).await;
        }

        if let Some(id) =
            self.capture.coverage.as_ref().and_then(|last| last.reassigned_publication(&catalog))
        {
            catalog.row_versions = publication_versions(client, id).await?;
        }
        Ok(catalog)
    }

    /// Applies an edited connector's file.
    pub(super) async fn redefine(&mut self, client: &Client, definition: &Definition) -> Result<(), Error> {
        let catalog = self.catalog(client).await?;
        self.capture.upgrade(&catalog);
        let old = std::mem::replace(&mut self.definition, definition.clone());

        if old.publication != definition.publication {
            self.is_undecodable = false;
            // An ordinal counts the rows of all published tables, so the stored one could now skip an event.
            self.progress.last_event = EventPosition::default();
        }
        if old.table_pattern != definition.table_pattern
            || old.required_columns != definition.required_columns
        {
            let before = old.catalog(client, &[]).await?;
            let kept = definition.catalog(client, &[]).await?.tables;
            if before.delivered_tables().iter().any(|table| !kept.contains(table)) {
                let cause = "the connector's file no longer captures one of its tables, whose unread events are \
                    skipped unless you restore the file";
                self.gap = Some(cause.to_owned());
            }
            self.capture.tables.retain(|table| kept.contains(table) || !before.tables.contains(table));
        }
        Ok(())
    }

    /// Fails if the stream must not pass the stored position. Remembers a gap, or else the checked catalog.
    pub(super) fn check(&mut self, slot: &SlotState, catalog: &Catalog) -> Result<(), Error> {
        self.require_readable(slot, catalog)?;
        let Some(Cause { what, fix }) = self.find_gap(slot, catalog) else { return catalog.require_tables() };

        let fix = match fix {
            _ if matches!(slot, SlotState::Foreign(_)) => FOREIGN_SLOT_FIX.to_owned(),
            Some(fix) => format!("{fix}; then {GAP_FIX}"),
            None => GAP_FIX.to_owned(),
        };
        let stop = not_ready(self.describe_gap(&what), fix);
        self.gap = Some(what);
        Err(stop)
    }

    /// Fails if the slot has unread events that the file's publication cannot deliver.
    pub(super) fn require_readable(&self, slot: &SlotState, catalog: &Catalog) -> Result<(), Error> {
        let abandoned = self.capture.coverage.as_ref().and_then(|last| last.abandoned_publication(catalog));
        let way_back = match abandoned {
            _ if !matches!(slot, SlotState::Usable { .. }) || catalog.cluster != self.capture.cluster => {
                return Ok(());
            }
            Some(old) => {
                format!("set publication.name back to {old} until the stream has been current for a minute")
            }
            None if self.is_undecodable => "set publication.name to a publication that did".to_owned(),
            None => return Ok(()),
        };
        let what = format!(
            "the publication {} did not exist for all of the slot's WAL",
            self.definition.publication
        );
        Err(not_ready(what, format!("{way_back}, {SKIP_FIX}")))
    }

    /// Returns why `slot` may not deliver every event after the stored position.
    pub(super) fn find_gap(&mut self, slot: &SlotState, catalog: &Catalog) -> Option<Cause> {
        let name = &self.definition.slot;
        let what = match slot {
            SlotState::Missing | SlotState::Making { .. } => format!("the slot {name} is missing"),
            SlotState::Lost(why) => format!("the slot {name} is lost, because {why}"),
            SlotState::Foreign(what) => format!("the slot {name} is {what}"),
            _ if catalog.cluster != self.capture.cluster => {
                "the database has moved to another cluster".to_owned()
            }
            SlotState::Usable { confirmed, .. } if (1..*confirmed).contains(&self.progress.lsn) => {
                format!("the slot {name} is ahead of Brew's position")
            }
            SlotState::Usable { .. } => match self.capture.check(catalog) {
                Ok(()) => self.gap.clone()?,
                Err(cause) => return Some(cause),
            },
        };
        Some(what.into())
    }

    pub(super) fn describe_gap(&self, cause: &str) -> String {
        let since = match self.progress.complete_at {
            time if time == self.taken_over_at => "the connector's last event".to_owned(),
            time => time.format(&Rfc3339).unwrap_or_default(),
        };
        format!("{cause}; events that the slot has missed since {since} cannot be recovered from the WAL")
    }
}

impl Capture {
    /// Starts again from `catalog`, at a takeover or after a gap.
    pub(super) fn accept(mut self, catalog: &Catalog) -> Result<Self, Error> {
        if self.cluster != catalog.cluster {
            self = Self { cluster: catalog.cluster, ..Self::default() };
        }
        let coverage = self.coverage.take().unwrap_or_default().accept(catalog)?;
        self.remember(catalog, coverage);
        Ok(self)
    }

    fn check(&mut self, catalog: &Catalog) -> Result<(), Cause> {
        self.upgrade(catalog);
        let changed = || "the publication, or the set of captured tables, has changed".to_owned();
        let coverage = self.coverage.as_ref().ok_or_else(changed)?.check(catalog)?;
        self.remember(catalog, coverage);
        Ok(())
    }

    fn upgrade(&mut self, catalog: &Catalog) {
        if self.coverage.is_none() && self.publication_version == catalog.publication_version {
            self.coverage = Some(catalog.as_unchanged());
        }
    }

    fn remember(&mut self, catalog: &Catalog, coverage: Coverage) {
        self.tables.extend(catalog.delivered_tables());
        self.tables.sort_unstable();
        self.tables.dedup();
        self.publication_version.clone_from(&catalog.publication_version);
        self.coverage = Some(coverage);
    }
}
