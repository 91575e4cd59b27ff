//! What the server must have for a stream: its settings, a publication, a slot.

use tokio_postgres::{
    Client, Row,
    types::{PgLsn, ToSql},
};

use super::PUBLICATION;
use crate::{Error, connection::configure_session};

const MISSING: &str = "is missing";

/// What stands in the server, as far as a stream needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The server's `wal_level`.
    pub wal_level: String,
    /// Who logs in.
    pub user: String,
    /// That user may read a slot.
    pub may_replicate: bool,
    /// What is wrong with the publication; none: nothing.
    pub publication_lacks: Option<&'static str>,
    /// The slot's name.
    pub slot_name: String,
    /// The slot.
    pub slot: SlotState,
    /// Postgres' version, as 170004.
    pub version: i32,
}

/// A slot, as the server says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotState {
    /// There is none.
    Missing,
    /// Can be read from this position on.
    Usable {
        /// Up to which the log may be forgotten.
        confirmed: u64,
        /// Who reads it now: the process' id in the server.
        active_pid: Option<i32>,
    },
    /// Somebody makes it now, which takes as long as the longest transaction that is open in the server.
    Making {
        /// Who: the process' id in the server.
        pid: i32,
    },
    /// The server has thrown away log that the slot needed: it can never be read again.
    Lost(String),
    /// Of this name, but for something else.
    Foreign(String),
}

impl Found {
    /// Fails with the first thing that must be done before a stream can begin. A slot that is missing or lost is none:
    /// it is made when the stream begins.
    ///
    /// # Errors
    /// [`Error::NotReadyForCdc`], with what to do.
    pub fn usable(&self) -> Result<(), Error> {
        let not = |what: String, fix: String| Err(Error::NotReadyForCdc { what, fix });
        if self.wal_level != "logical" {
            let what = format!("the server's wal_level is {}", self.wal_level);
            return not(what, "set wal_level = logical and restart the server".to_owned());
        }
        if !self.may_replicate {
            let user = &self.user;
            let fix = format!(
                "run ALTER ROLE \"{user}\" REPLICATION, or on RDS GRANT rds_replication TO \"{user}\""
            );
            return not(format!("the user {} lacks the REPLICATION attribute", self.user), fix);
        }
        if let Some(lacks) = self.publication_lacks {
            let what = format!("the publication {PUBLICATION} {lacks}");
            let first = if lacks == MISSING {
                ""
            } else {
                "unless another outbox uses it, drop the publication and "
            };
            return not(what, format!("{first}run outbox-publisher setup-cdc as the table's owner"));
        }
        if let SlotState::Foreign(whose) = &self.slot {
            let what = format!("the replication slot {} is {whose}", self.slot_name);
            return not(
                what,
                "drop the slot, or configure the application that uses it with another slot name".to_owned(),
            );
        }
        Ok(())
    }
}

const LOOK: &str = "
    select current_setting('wal_level'),
           (select rolreplication or rolsuper from pg_roles where rolname = session_user)
               -- RDS and Aurora grant replication through a role. The connection attempt then decides.
               or exists (select from pg_roles
                           where rolname = 'rds_replication' and pg_has_role(session_user, oid, 'member')),
           session_user::text,
           current_setting('server_version_num')::int,
           'brew_outbox_' || (select oid from pg_database where datname = current_database())";
const PUBLISHED: &str = "
    select p.pubinsert and not p.pubupdate and not p.pubdelete and not p.pubtruncate, p.pubviaroot,
           exists (select from pg_publication_rel r where r.prpubid = p.oid and r.prrelid = 'outbox'::regclass),
           -- Row filters and column lists exist since Postgres 15.
           exists (select from pg_publication_rel r join pg_class c on c.oid = r.prrelid
                    where r.prpubid = p.oid and c.relname = 'outbox'
                      and (c.oid <> 'outbox'::regclass or jsonb_strip_nulls(to_jsonb(r)) ?| '{prqual, prattrs}'))
      from pg_publication p where p.pubname = $1";
const SLOT: &str = "
    select plugin, database = current_database(), temporary, wal_status, confirmed_flush_lsn, active_pid
      from pg_replication_slots where slot_name = $1";

/// Looks; changes nothing.
///
/// # Errors
/// The database's.
pub async fn check(client: &Client) -> Result<Found, Error> {
    let row = client.query_one(LOOK, &[]).await?;
    let slot_name: String = row.try_get(4)?;
    let publication = client.query_opt(PUBLISHED, &[&PUBLICATION]).await?;
    let publication_lacks = match publication {
        None => Some(MISSING),
        Some(row) if !row.try_get::<_, bool>(2)? => Some("does not include the table outbox"),
        Some(row) if !row.try_get::<_, bool>(0)? => Some("must publish inserts and nothing else"),
        Some(row) if !row.try_get::<_, bool>(1)? => Some("must have publish_via_partition_root = true"),
        Some(row) if row.try_get(3)? => Some("must have no row filter, column list or second outbox"),
        Some(_) => None,
    };
    let slot = slot_state(client, &slot_name).await?;
    Ok(Found {
        wal_level: row.try_get(0)?,
        user: row.try_get(2)?,
        may_replicate: row.try_get::<_, Option<bool>>(1)?.unwrap_or_default(),
        publication_lacks,
        slot_name,
        slot,
        version: row.try_get(3)?,
    })
}

async fn slot_state(client: &Client, name: &str) -> Result<SlotState, Error> {
    let Some(row) = client.query_opt(SLOT, &[&name]).await? else { return Ok(SlotState::Missing) };
    let plugin: Option<String> = row.try_get(0)?;
    let here: Option<bool> = row.try_get(1)?;
    if plugin.as_deref() != Some("pgoutput") || here != Some(true) || row.try_get(2)? {
        let whose = format!(
            "incompatible (plugin {}; expected a permanent pgoutput slot in this database)",
            plugin.as_deref().unwrap_or("none")
        );
        return Ok(SlotState::Foreign(whose));
    }
    let status: Option<String> = row.try_get(3)?;
    let (confirmed, active_pid): (Option<PgLsn>, Option<i32>) = (row.try_get(4)?, row.try_get(5)?);
    if let (None, Some(pid)) = (confirmed, active_pid) {
        return Ok(SlotState::Making { pid });
    }
    Ok(match (status.as_deref(), confirmed) {
        (Some("lost") | None, _) => {
            SlotState::Lost("the server removed WAL that the slot needed (max_slot_wal_keep_size)".to_owned())
        }
        (Some(_), None) => SlotState::Lost("the slot's creation never finished".to_owned()),
        (Some(_), Some(confirmed)) => SlotState::Usable { confirmed: u64::from(confirmed), active_pid },
    })
}

/// Makes the publication if there is none; returns what there is then. Not the slot: that keeps the server's log from
/// when it is made, so the stream makes it when it begins.
///
/// # Errors
/// [`Error::NotReadyForCdc`]; the database's, which has changed nothing then.
pub async fn setup(client: &Client) -> Result<Found, Error> {
    if check(client).await?.publication_lacks == Some(MISSING) {
        let make = format!(
            "create publication {PUBLICATION} for table outbox
               with (publish = 'insert', publish_via_partition_root = true)"
        );
        client.batch_execute(&make).await?;
    }
    let found = check(client).await?;
    found.usable()?;
    Ok(found)
}

/// A slot from now on, unless it can be read already. Waits for the transactions that are open in the server now.
/// Returns whether it was made, and from where it can be read.
pub(super) async fn make_slot(client: &Client, found: &Found) -> Result<(bool, u64), Error> {
    match &found.slot {
        SlotState::Usable { confirmed, .. } => return Ok((false, *confirmed)),
        SlotState::Lost(why) => {
            tracing::error!(slot = found.slot_name, why, "the replication slot is lost; recreating it");
            by_login(client, "select pg_drop_replication_slot($1)", &[&found.slot_name]).await?;
        }
        // What somebody was making has ended with him.
        SlotState::Missing | SlotState::Making { .. } => {}
        SlotState::Foreign(_) => found.usable()?,
    }
    // How far another slot's stream has come says nothing of this one's; in a copied database, of another server's.
    client.batch_execute("update outbox_stream set marked_lsn = null").await?;
    // From 17 on a standby can be given a copy of it, which survives a failover.
    let failover = if found.version >= 170_000 { ", failover => true" } else { "" };
    let make = format!("select lsn from pg_create_logical_replication_slot($1, 'pgoutput'{failover})");
    let rows = by_login(client, &make, &[&found.slot_name]).await?;
    let lsn: PgLsn = rows.first().ok_or(Error::Decode("the new slot has no LSN"))?.try_get(0)?;
    tracing::info!(slot = found.slot_name, %lsn, "created the replication slot");
    Ok((true, u64::from(lsn)))
}

/// A session that waits for a slot and whose client is gone would wait on, with its locks, and leave the slot to
/// nobody. Not every system can look for it.
pub(super) async fn end_with_client(client: &Client) {
    if let Err(error) = configure_session(client, "set client_connection_check_interval = 1000").await {
        tracing::debug!(%error, "failed to set client_connection_check_interval");
    }
}

/// Makes the slot if it is missing, where this login may: it takes as long as the longest transaction that is open in
/// the server, and meanwhile the table is polled on. If it may not, the stream makes it when it begins.
pub(super) async fn prepare(client: &Client, found: &Found) -> Result<(), Error> {
    let lacks = |slot: &SlotState| !matches!(slot, SlotState::Usable { .. } | SlotState::Making { .. });
    if !found.may_replicate || !lacks(&found.slot) {
        return Ok(());
    }
    end_with_client(client).await;
    // Two publishers may be told to at once.
    client.execute("select pg_advisory_lock(hashtext('brew_outbox_stream'), 1)", &[]).await?;
    let slot = slot_state(client, &found.slot_name).await?;
    if lacks(&slot) {
        make_slot(client, &Found { slot, ..found.clone() }).await?;
    }
    client.execute("select pg_advisory_unlock(hashtext('brew_outbox_stream'), 1)", &[]).await?;
    Ok(())
}

/// Drops publication and slot. Says whether there was any of the two.
///
/// # Errors
/// The slot is being read; the database's.
pub async fn remove(client: &Client) -> Result<bool, Error> {
    let dropped = drop_slot(client, false).await?;
    let row = client.query_opt("select from pg_publication where pubname = $1", &[&PUBLICATION]).await?;
    if row.is_some() {
        client.batch_execute(&format!("drop publication {PUBLICATION}")).await?;
    }
    Ok(dropped || row.is_some())
}

/// Drops the slot of this outbox, if there is one; with `unread`, unless somebody reads it.
pub(super) async fn drop_slot(client: &Client, unread: bool) -> Result<bool, Error> {
    let drop = "select pg_drop_replication_slot(slot_name) from pg_replication_slots
                 where slot_name = 'brew_outbox_' || (select oid from pg_database where datname = current_database())
                   and database = current_database() and plugin = 'pgoutput' and not (active and $1)";
    Ok(!by_login(client, drop, &[&unread]).await?.is_empty())
}

/// By who logged in, whose the stream's connection is. The role that a database may set for its sessions owns the
/// tables and has no right to slots, nor to end that connection.
pub(super) async fn by_login(
    client: &Client,
    sql: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, Error> {
    client.batch_execute("begin; set local role none").await?;
    let rows = client.query(sql, parameters).await;
    // After an error, Postgres turns the commit into a rollback.
    client.batch_execute("commit").await?;
    Ok(rows?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Found {
        Found {
            wal_level: "logical".to_owned(),
            user: "publisher".to_owned(),
            may_replicate: true,
            publication_lacks: None,
            slot_name: "brew_outbox_1".to_owned(),
            slot: SlotState::Missing,
            version: 150_000,
        }
    }

    #[test]
    fn whatever_keeps_a_stream_from_beginning_is_said_with_what_to_do() {
        assert!(good().usable().is_ok());
        let lost = SlotState::Lost("gone".to_owned());
        assert!(Found { slot: lost, ..good() }.usable().is_ok(), "it is made anew");
        let foreign = SlotState::Foreign("of another kind".to_owned());
        for (found, what, fix) in [
            (Found { wal_level: "replica".to_owned(), ..good() }, "wal_level is replica", "restart"),
            (Found { may_replicate: false, ..good() }, "lacks the REPLICATION", "ALTER ROLE \"publisher\""),
            (Found { publication_lacks: Some("is missing"), ..good() }, "is missing", "setup-cdc"),
            (Found { slot: foreign, ..good() }, "brew_outbox_1 is of another kind", "drop the slot"),
        ] {
            let error = found.usable().unwrap_err().to_string();
            assert!(error.contains(what) && error.contains(fix), "{error}");
        }
    }
}
