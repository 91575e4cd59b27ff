//! Reads and switches the outbox's publish mode.

use database::Decider;
use tokio_postgres::Client;

use super::{CdcSetup, PUBLICATION, check_stream, setup::create_in_advance, slot};
use crate::{Error, admin::audit::audited_update};

/// How an outbox is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Publishers query the table for pending rows.
    Polling,
    /// One publisher reads new rows from the WAL.
    Cdc,
}

impl Mode {
    /// The value stored in `outbox_control.mode`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Polling => "polling",
            Self::Cdc => "cdc",
        }
    }
}

/// Returns the publish mode that an operator has requested.
pub async fn mode(client: &Client) -> Result<Mode, Error> {
    let row = client.query_one("select mode from outbox_control", &[]).await?;
    Ok(if row.try_get::<_, &str>("mode")? == "cdc" { Mode::Cdc } else { Mode::Polling })
}

/// Whether any shard is assigned to the replication stream. Polling publishers cannot claim such a shard.
pub async fn is_streaming(client: &Client) -> Result<bool, Error> {
    let sql = "select exists (select from outbox_shard where streamed)";
    Ok(client.query_one(sql, &[]).await?.try_get(0)?)
}

/// Whether polling is requested and no shard is assigned to the replication stream. If so, this function also drops any
/// unused replication slot. A slot may be left over if a switch to CDC was reverted before replication started.
pub async fn is_polling(client: &Client) -> Result<bool, Error> {
    let is_polling = stays_polling(client).await?;
    // A database has only one slot for all its outboxes. Do not drop the slot if the Postgres publication is for
    // another outbox.
    let is_for_another = "
        select from pg_publication p
         where pubname = $1
           and not exists (select from pg_publication_rel where prpubid = p.oid and prrelid = 'outbox'::regclass)";
    if is_polling && client.query_opt(is_for_another, &[&PUBLICATION]).await?.is_none() {
        slot::drop_if_permitted(client, slot::IfActive::Keep).await?;
    }
    Ok(is_polling)
}

/// Returns the mode in which the session's login role can publish the outbox. That is normally the requested
/// [`mode()`]. If CDC is requested but one of its prerequisites is not met, returns polling together with the reason.
pub async fn effective_mode(client: &Client) -> Result<(Mode, Option<Error>), Error> {
    if mode(client).await? == Mode::Polling {
        return Ok((Mode::Polling, None));
    }
    match check_stream(client).await?.usable().and(crate::wal::check_standby_names(client).await) {
        Err(reason @ Error::NotReadyForCdc { .. }) => Ok((Mode::Polling, Some(reason))),
        checked => checked.map(|()| (Mode::Cdc, None)),
    }
}

/// Sets the publish mode. Publishers switch within a second. Returns false if the mode was already set.
///
/// # Errors
/// Returns [`Error::NotReadyForCdc`] if `mode` is [`Mode::Cdc`] and the database is not set up for it. Also returns an
/// error if a query fails.
pub async fn set_mode(client: &mut Client, mode: Mode, decider: Decider<'_>) -> Result<bool, Error> {
    if mode == Mode::Cdc {
        if crate::connector::is_spill(client).await? {
            return Err(Error::Invalid { field: "the publish mode", rule: "stay polling in connector mode" });
        }
        // Skip the check for the REPLICATION attribute, because only the publishers need it, and their role may differ
        // from the operator's.
        let setup = check_stream(client).await?;
        CdcSetup { may_replicate: true, ..setup.clone() }.usable()?;
        create_in_advance(client, &setup).await?;
    }
    let update = "update outbox_control set mode = $1 where mode <> $1";
    let changed = audited_update(client, update, &[&mode.as_str()], "mode", decider).await?;
    if changed && mode == Mode::Polling && !is_streaming(client).await? {
        // Drop the slot here. Replication never started, so there is no CDC leader that would drop it.
        slot::drop_if_permitted(client, slot::IfActive::Keep).await?;
    }
    Ok(changed)
}

/// Whether polling is the stored mode, and no shard is reserved for a CDC leader.
pub async fn stays_polling(client: &Client) -> Result<bool, Error> {
    let sql = "select mode = 'polling' and not exists (select from outbox_shard where streamed) from outbox_control";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}
