//! An operator's decision to accept the gaps.

use database::Decider;
use tokio_postgres::{Client, error::SqlState, types::PgLsn};

use super::{
    Progress,
    coverage::Ignorable,
    leader::{LOCK, wal_end},
    not_ready,
    state::{FOREIGN_SLOT_FIX, State, progress_from},
    unreadable::first_readable,
};
use crate::{
    Error,
    admin::audit::{Subject, record_decision},
    cdc::{
        CdcSetup, SlotState,
        slot::{self, query_as_login},
    },
    connection::configure_session,
};

/// The unread WAL that the stream gives up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Skip {
    /// The stream gives up no WAL.
    Nothing,
    /// The part at which Postgres has failed to decode it.
    Unreadable,
    /// All of it, so that the stream continues at the current end of the WAL.
    Everything,
}

/// The arguments of [`accept_gap`].
pub struct Acceptance<'a> {
    /// The unread WAL to give up.
    pub skip: Skip,
    /// The captured tables that may stay outside the publication, or keep a new row filter.
    pub tables: &'a [String],
    /// The operator's name and reason, for the audit trail.
    pub decider: Decider<'a>,
}

/// Clears the gaps, lets a stopped stream continue, and records that decision. A missing or lost slot is created again.
/// Returns a description of each gap. `client` must be connected to `url`.
pub async fn accept_gap(
    client: &mut Client,
    url: &str,
    acceptance: Acceptance<'_>,
) -> Result<Vec<String>, Error> {
    let Acceptance { skip, tables, decider } = acceptance;
    if skip != Skip::Everything && super::status(client).await?.is_some_and(|status| status.problem.is_none())
    {
        return Ok(Vec::new());
    }

    // 1. Take the leader's place, and find the gaps that no leader has stored.
    let name = load(client).await?.definition.slot;
    lock_slot(client, &name).await?;
    let mut state = load(client).await?;
    let slot = slot::state(client, &name).await?;
    let catalog = state.catalog(client).await?;
    let skips_unreadable = skip == Skip::Unreadable && std::mem::take(&mut state.is_undecodable);
    if skip != Skip::Everything {
        state.require_readable(&slot, &catalog)?;
    }
    if let (Err(cause), SlotState::Foreign(_)) = (state.find_gaps(&slot, &catalog), &slot) {
        return Err(not_ready(cause.what, FOREIGN_SLOT_FIX));
    }

    // 2. Refuse if further events would be missed.
    state.capture = state.capture.accept(&catalog, Ignorable::Named(tables))?;

    // 3. Choose where the stream continues.
    let mut gaps = state.describe_gaps();
    match slot {
        SlotState::Usable { .. } if skip == Skip::Everything => {
            gaps.push(state.new_gap("an operator skipped the unread WAL".to_owned()).to_string());
            state.progress = progress_from(flush_wal(client).await?);
        }
        SlotState::Usable { confirmed, .. } if skips_unreadable => {
            require_replication(client).await?;
            let unread = confirmed.max(state.progress.lsn)..flush_wal(client).await?;
            let lsn = Box::pin(first_readable(client, url, &state.definition, unread.clone())).await?;
            let skipped = format!(
                "an operator skipped the WAL from {} to {}",
                PgLsn::from(unread.start),
                PgLsn::from(lsn)
            );
            gaps.push(state.new_gap(skipped).to_string());
            state.progress = Progress { lsn, ..state.progress };
        }
        SlotState::Usable { .. } if gaps.is_empty() => return Ok(gaps),
        SlotState::Usable { .. } => {}
        unusable => {
            let version = require_replication(client).await?.version;
            if matches!(unusable, SlotState::Lost(_)) {
                query_as_login(client, "select pg_drop_replication_slot($1)", &[&name]).await?;
            }
            state.progress = progress_from(slot::create(client, &name, version).await?);
        }
    }

    // 4. Store the state and the decision.
    let accepted = State { stop: None, is_undecodable: false, gaps: Vec::new(), ..state };
    let tx = database::session::begin(client).await?;
    accepted.save(tx.client()).await?;
    record_decision(&tx, "accept-gap", Subject::Detail(&gaps.join("\n")), decider).await?;
    tx.commit().await?;
    Ok(gaps)
}

/// Does not advise granting REPLICATION, because that would let an operator's login read all WAL.
async fn require_replication(client: &Client) -> Result<CdcSetup, Error> {
    let server = CdcSetup::of_server(client).await?;
    if !server.may_replicate {
        let what = format!("the user {} may not manage replication slots", server.user);
        return Err(not_ready(what, "run this command with the publisher's login in DATABASE_URL"));
    }
    Ok(server)
}

/// Returns an LSN after every commit so far. With `synchronous_commit = off`, the latest commits are not yet flushed.
async fn flush_wal(client: &mut Client) -> Result<u64, Error> {
    let tx = database::session::begin(client).await?;
    // A commit flushes the WAL only if its transaction has written to it, which a row lock does.
    tx.batch_execute("set local synchronous_commit = local; select from outbox_stream for update").await?;
    tx.commit().await?;

    wal_end(client).await
}

async fn load(client: &Client) -> Result<State, Error> {
    State::load(client).await?.ok_or(Error::Invalid { field: "the outbox", rule: "be in connector mode" })
}

/// The lock ends with the session. A leader that has a gap releases it as soon as another session waits for it.
async fn lock_slot(client: &Client, slot: &str) -> Result<(), Error> {
    if !configure_session(client, "set lock_timeout = '30s'").await? {
        return Err(Error::Invalid { field: "the connection", rule: "bypass the pooler" });
    }

    match client.execute(&format!("select pg_advisory_lock({LOCK})"), &[&slot]).await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            let fix = "end any other role's session that waits for the slot's advisory lock in pg_locks; if there is \
                none, stop the publishers first";
            return Err(not_ready("a publisher is still reading the slot", fix));
        }
        locked => locked?,
    };
    Ok(client.batch_execute("set lock_timeout = 0").await?)
}
