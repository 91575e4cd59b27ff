//! The health of a connector's stream, for `doctor`, `outbox status`, the console and the metrics.

use serde::Serialize;
use tokio_postgres::{
    Client,
    types::{PgLsn, Type},
};

use super::state::State;
use crate::{Error, cdc::slot};

/// The alert `OutboxDoesNotFlow` has the same limit.
const LATE_SECONDS: f64 = 60.0;

/// The state of a connector's stream.
#[derive(Debug, Clone, Serialize)]
pub struct Status {
    /// The replication slot's name.
    pub slot: String,
    /// Whether any session is reading the slot.
    pub is_active: bool,
    /// The age of the stored position. It is stored once a second, so a healthy stream shows up to two seconds.
    pub lag_seconds: f64,
    /// The size of the WAL after the stored position.
    pub lag_bytes: i64,
    /// The size of the WAL that the slot retains.
    pub retained_wal_bytes: i64,
    /// Whether no new event can arrive.
    pub is_stopped: bool,
    /// Describes each gap that no operator has accepted.
    pub gaps: Vec<String>,
    /// Why the stream has stopped, or else its gaps.
    pub problem: Option<String>,
    /// What an operator must do about `problem`.
    pub fix: Option<String>,
}

impl Status {
    /// Whether the stored position is over a minute old.
    #[must_use]
    pub fn is_late(&self) -> bool {
        self.lag_seconds > LATE_SECONDS
    }

    /// The state in a word or two.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self { is_stopped: true, .. } => "stopped stream",
            Self { problem: Some(_), .. } => "gap",
            Self { is_active: false, .. } => "no publisher",
            _ if self.is_late() => "behind",
            _ => "streaming",
        }
    }
}

/// Returns `None` unless the outbox is in connector mode.
pub async fn status(client: &Client) -> Result<Option<Status>, Error> {
    let Some(earlier) = State::load(client).await? else { return Ok(None) };
    let slot = slot::state(client, &earlier.definition.slot).await?;
    // Read the position after the slot. Otherwise the slot of a running stream could appear to be ahead of it.
    let mut state = State::load(client).await?.unwrap_or(earlier);
    let catalog = state.catalog(client).await?;
    let sql = "
        select active is true as is_active, greatest(extract(epoch from now() - $3), 0)::float8 as lag_seconds,
               greatest(wal_end - greatest($2, confirmed_flush_lsn), 0)::bigint as lag_bytes,
               coalesce(wal_end - restart_lsn, 0)::bigint as retained_wal_bytes
          from pg_current_wal_lsn() wal_end left join pg_replication_slots on slot_name = $1";
    let lsn = PgLsn::from(state.progress.lsn);
    let parameters = [
        (&state.definition.slot as _, Type::TEXT),
        (&lsn as _, Type::PG_LSN),
        (&state.progress.complete_at as _, Type::TIMESTAMPTZ),
    ];
    let row = client.query_typed_one(sql, &parameters).await?;

    let checked = state.check(&slot, &catalog);
    let flow = catalog.require_flow();
    let mut status = Status {
        slot: state.definition.slot.clone(),
        is_active: row.try_get("is_active")?,
        lag_seconds: row.try_get("lag_seconds")?,
        lag_bytes: row.try_get("lag_bytes")?,
        retained_wal_bytes: row.try_get("retained_wal_bytes")?,
        is_stopped: checked.is_err() || flow.is_err(),
        gaps: state.describe_gaps(),
        problem: None,
        fix: None,
    };

    match checked.and_then(|gap_fix| if gap_fix.is_some() { Ok(gap_fix) } else { flow.map(|()| None) }) {
        Ok(gap_fix) => {
            status.problem = gap_fix.is_some().then(|| status.gaps.join("; "));
            status.fix = gap_fix;
        }
        Err(Error::NotReadyForCdc { what, fix }) => {
            status.problem = Some(what);
            status.fix = Some(fix);
        }
        Err(error) => return Err(error),
    }
    Ok(Some(status))
}
