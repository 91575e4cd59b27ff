//! The state that connector mode stores in `outbox_stream`, and the check that the slot still continues it.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_postgres::{Client, types::Json};

use super::{
    Definition, EventPosition,
    coverage::{Catalog, Cause, Checked, Coverage, Ignorable},
    not_ready,
};
use crate::{Error, cdc::SlotState};

/// Beyond this number, a single extra gap reports that there are further causes.
const MAX_GAPS: usize = 20;

const GAP_FIX: &str = "note the time so that you can insert the missed events again, and with the publisher's login \
    run: brewctl outbox accept-gap --why REASON";
const UNDECODABLE_FIX: &str = "set publication.name to a publication that did; or create it if it is missing, and \
    with the publisher's login run: brewctl outbox accept-gap --skip-unreadable --why REASON";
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

pub(super) fn progress_from(lsn: u64) -> Progress {
    Progress { lsn, last_event: EventPosition::default(), complete_at: OffsetDateTime::now_utc() }
}

#[derive(Serialize, Deserialize)]
pub(super) struct State {
    pub(super) definition: Definition,
    pub(super) capture: Capture,
    pub(super) progress: Progress,
    /// `complete_at` starts at this time, although the connector may have stopped much earlier.
    #[serde(with = "time::serde::rfc3339")]
    pub(super) taken_over_at: OffsetDateTime,
    /// The cause of a gap that keeps the stream stopped until it is accepted.
    #[serde(rename = "gap")]
    pub(super) stop: Option<String>,
    /// Before version 18, Postgres cannot decode a change that was made while the publication did not exist.
    #[serde(default)]
    pub(super) is_undecodable: bool,
    /// The column `gaps`. Undoing a cause does not bring its events back.
    #[serde(skip)]
    pub(super) gaps: Vec<Gap>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Gap {
    cause: String,
    /// Describes the time before which no event is missing.
    since: String,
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
        if !is_state_readable(client).await? {
            return Ok(None);
        }

        let sql = "select connector, gaps from outbox_stream where connector is not null";
        let Some(row) = client.query_typed_opt(sql, &[]).await? else { return Ok(None) };
        let Json(state) = row.try_get("connector")?;
        let Json(gaps) = row.try_get("gaps")?;
        Ok(Some(Self { gaps, ..state }))
    }

    /// Stores the state with its gaps, unless they are unchanged.
    pub(super) async fn save(&self, client: &Client) -> Result<(), Error> {
        let sql = "update outbox_stream set connector = $1, gaps = $2 where connector <> $1 or gaps <> $2";
        client.execute(sql, &[&serde_json::to_value(self)?, &serde_json::to_value(&self.gaps)?]).await?;
        Ok(())
    }

    pub(super) async fn catalog(&self, client: &Client) -> Result<Catalog, Error> {
        let catalog = self.definition.catalog(client, &self.capture.tables).await?;
        if catalog.cluster != self.capture.cluster {
            // In another cluster, the stored OIDs may belong to any table.
            return self.definition.catalog(client, &[]).await;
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
                self.stop = Some(cause.to_owned());
            }
            self.capture.tables.retain(|table| kept.contains(table) || !before.tables.contains(table));
        }
        Ok(())
    }

    /// Records any new gap, and remembers the checked catalog. Fails if the stream must not pass the stored position.
    /// Otherwise returns what an operator must do about the gaps, if there are any.
    pub(super) fn check(&mut self, slot: &SlotState, catalog: &Catalog) -> Result<Option<String>, Error> {
        self.require_readable(slot, catalog)?;

        let repair = match self.find_gaps(slot, catalog) {
            Ok(repair) => repair,
            Err(Cause { what, fix }) => {
                let is_foreign = matches!(slot, SlotState::Foreign(_));
                let fix = if is_foreign { FOREIGN_SLOT_FIX.to_owned() } else { gap_fix(fix) };
                return Err(not_ready(self.new_gap(what).to_string(), fix));
            }
        };
        if let Some(cause) = &self.stop {
            return Err(not_ready(self.new_gap(cause.clone()).to_string(), gap_fix(repair)));
        }

        catalog.require_captured()?;
        Ok(self.has_gaps().then(|| gap_fix(repair)))
    }

    /// Fails if the slot has unread events that the file's publication cannot deliver.
    pub(super) fn require_readable(&self, slot: &SlotState, catalog: &Catalog) -> Result<(), Error> {
        let abandoned = self.capture.coverage.as_ref().and_then(|last| last.abandoned_publication(catalog));
        let fix = match abandoned {
            _ if !matches!(slot, SlotState::Usable { .. }) || catalog.cluster != self.capture.cluster => {
                return Ok(());
            }
            Some(old) => format!(
                "set publication.name back to {old} until the stream has been current for a minute, or discard all \
                 unread events with `brewctl outbox accept-gap --from-now`"
            ),
            None if self.is_undecodable => UNDECODABLE_FIX.to_owned(),
            None => return Ok(()),
        };

        let publication = &self.definition.publication;
        Err(not_ready(format!("the publication {publication} did not exist for all of the slot's WAL"), fix))
    }

    /// Records why `slot` may not deliver every event after the stored position. Returns the repair for a cause that
    /// persists. Fails with the cause if the stream cannot read on, or would discard rows.
    pub(super) fn find_gaps(&mut self, slot: &SlotState, catalog: &Catalog) -> Result<Option<String>, Cause> {
        self.follow_slot(slot, catalog).inspect_err(|cause| self.record_gap(&cause.what))?;
        let causes = self.capture.follow(catalog).inspect_err(|cause| {
            // Undoing this cause does not make the unread rows deliverable, so the stream must not resume by itself.
            self.record_gap(&cause.what);
            self.stop = Some(cause.what.clone());
        })?;

        causes.iter().for_each(|cause| self.record_gap(&cause.what));
        Ok(causes.into_iter().find_map(|cause| cause.fix))
    }

    /// Moves the position to the slot's, if the slot cannot resume at the stored one.
    fn follow_slot(&mut self, slot: &SlotState, catalog: &Catalog) -> Result<(), Cause> {
        let name = &self.definition.slot;
        let confirmed = match slot {
            SlotState::Usable { confirmed, .. } => *confirmed,
            SlotState::Missing | SlotState::Making { .. } => {
                return Err(format!("the slot {name} is missing").into());
            }
            SlotState::Lost(why) => return Err(format!("the slot {name} is lost, because {why}").into()),
            SlotState::Foreign(what) => return Err(format!("the slot {name} is {what}").into()),
        };

        if catalog.cluster != self.capture.cluster {
            self.record_gap("the database has moved to another cluster");
            self.capture = Capture {
                cluster: catalog.cluster,
                coverage: Some(catalog.as_unchanged()),
                ..Capture::default()
            };
            self.progress = progress_from(confirmed);
            self.is_undecodable = false;
        } else if (1..confirmed).contains(&self.progress.lsn) {
            self.record_gap(&format!("the slot {name} is ahead of Brew's position"));
            self.progress.lsn = confirmed;
        }
        Ok(())
    }

    pub(super) fn record_gap(&mut self, cause: &str) {
        let is_known = |cause: &str| self.gaps.iter().any(|known| known.cause == cause);
        let is_full = self.gaps.len() >= MAX_GAPS && !is_known(cause);
        let cause = if is_full { "there are further causes" } else { cause };
        if !is_known(cause) {
            self.gaps.push(self.new_gap(cause.to_owned()));
        }
    }

    pub(super) fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Describes each gap that no operator has accepted, oldest first.
    pub(super) fn describe_gaps(&self) -> Vec<String> {
        let stop = self.stop.clone().filter(|stop| self.gaps.iter().all(|gap| gap.cause != *stop));
        self.gaps.iter().chain(&stop.map(|cause| self.new_gap(cause))).map(Gap::to_string).collect()
    }

    pub(super) fn new_gap(&self, cause: String) -> Gap {
        let since = match self.progress.complete_at {
            time if time == self.taken_over_at => "the connector's last event".to_owned(),
            time => time.format(&Rfc3339).unwrap_or_default(),
        };
        Gap { cause, since }
    }
}

/// Whether the search path has the column `outbox_stream.connector`, and this role may read it.
pub(super) async fn is_state_readable(client: &Client) -> Result<bool, Error> {
    let sql = "
        select from pg_attribute
         where attrelid = to_regclass('outbox_stream') and attname = 'connector'
           and has_table_privilege(attrelid, 'select') and not row_security_active(attrelid)";
    Ok(!client.query_typed(sql, &[]).await?.is_empty())
}

fn gap_fix(repair: Option<String>) -> String {
    repair.map_or(GAP_FIX.to_owned(), |repair| format!("{repair}; then {GAP_FIX}"))
}

impl Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, since } = self;
        write!(f, "{cause}; events that the slot has missed since {since} cannot be recovered from the WAL")
    }
}

impl Capture {
    /// Starts again from `catalog`, at a takeover or after a gap.
    pub(super) fn accept(mut self, catalog: &Catalog, ignorable: Ignorable<'_>) -> Result<Self, Error> {
        if self.cluster != catalog.cluster {
            self = Self { cluster: catalog.cluster, ..Self::default() };
        }
        let coverage = self.coverage.take().unwrap_or_default().accept(catalog, ignorable)?;
        self.remember(catalog, coverage);
        Ok(self)
    }

    fn follow(&mut self, catalog: &Catalog) -> Result<Vec<Cause>, Cause> {
        self.upgrade(catalog);
        let Checked { coverage, mut causes } = match &self.coverage {
            Some(last) => last.check(catalog)?,
            None => catalog.as_unchanged().check(catalog)?,
        };
        if self.coverage.is_none() {
            causes.push("the publication, or the set of captured tables, has changed".to_owned().into());
        }

        self.remember(catalog, coverage);
        Ok(causes)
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
