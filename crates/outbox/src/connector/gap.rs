//! An operator's decision to continue after a gap.

use database::Decider;
use tokio_postgres::{Client, error::SqlState, types::PgLsn};

use super::{
    Progress,
    leader::LOCK,
    not_ready,
    state::{FOREIGN_SLOT_FIX, State},
    takeover::progress_from,
};
use crate::{
    CdcSetup, Error, SlotState,
    cdc::slot::{self, query_as_login},
};

/// Lets a stopped stream continue, and records that decision. The stream keeps every event that the slot still has,
/// unless `skips_unread` is set. A missing or lost slot is created again. Returns a description of the gap, or `None`
/// if there is none.
pub async fn accept_gap(
    client: &Client,
    skips_unread: bool,
    decider: Decider<'_>,
) -> Result<Option<String>, Error> {
    let load = async || {
        State::load(client).await?.ok_or(Error::Invalid { field: "the outbox", rule: "be in connector mode" })
    };
    if !skips_unread && super::status(client).await?.is_some_and(|status| status.problem.is_none()) {
        return Ok(None);
    }
    let name = load().await?.definition.slot;
    if !crate::connection::configure_session(client, "set lock_timeout = '10s'").await? {
        return Err(Error::Invalid { field: "the connection", rule: "bypass the pooler" });
    }
    // The lock ends with the session. A stopped stream holds it only briefly.
    match client.execute(&format!("select pg_advisory_lock({LOCK})"), &[&name]).await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            return Err(not_ready("a publisher is still reading the slot", "stop the publishers first"));
        }
        locked => locked?,
    };
    client.batch_execute("set lock_timeout = 0").await?;

    let mut state = load().await?;
    let slot = slot::state(client, &name).await?;
    let catalog = state.catalog(client).await?;
    let cause = if skips_unread {
        "an operator skipped the unread WAL".to_owned()
    } else {
        state.require_readable(&slot, &catalog)?;
        let Some(cause) = state.find_gap(&slot, &catalog) else {
            return catalog.require_tables().map(|()| None);
        };
        cause.what
    };
    let gap = state.describe_gap(&cause);
    let has_moved = catalog.cluster != state.capture.cluster;
    state.capture = state.capture.accept(&catalog)?;

    state.progress = match slot {
        SlotState::Usable { .. } if skips_unread => {
            let end = client.query_typed_one("select pg_current_wal_flush_lsn()", &[]).await?;
            progress_from(end.try_get::<_, PgLsn>(0)?.into())
        }
        SlotState::Usable { confirmed, .. } if has_moved => progress_from(confirmed),
        SlotState::Usable { confirmed, .. } => {
            Progress { lsn: confirmed.max(state.progress.lsn), ..state.progress }
        }
        SlotState::Foreign(_) => return Err(not_ready(cause, FOREIGN_SLOT_FIX)),
        unusable => {
            if matches!(unusable, SlotState::Lost(_)) {
                query_as_login(client, "select pg_drop_replication_slot($1)", &[&name]).await?;
            }
            progress_from(slot::create(client, &name, CdcSetup::of_server(client).await?.version).await?)
        }
    };

    let state = serde_json::to_value(State { gap: None, is_undecodable: false, ..state })?;
    let record = "
        with stored as (update outbox_stream set connector = $1)
        insert into outbox_decisions (action, by_whom, why, detail) values ('accept-gap', $2, $3, $4)";
    client.execute(record, &[&state, &decider.who, &decider.why, &gap]).await?;
    Ok(Some(gap))
}
