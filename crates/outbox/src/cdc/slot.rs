//! Inspects, creates and drops the outbox's replication slot.

use tokio_postgres::{
    Client, Row,
    error::SqlState,
    types::{PgLsn, ToSql, Type},
};

use crate::{Error, connection::configure_session};

/// The state of the outbox's replication slot, according to `pg_replication_slots`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotState {
    /// The slot does not exist.
    Missing,
    /// The slot can be read.
    Usable {
        /// The slot's `confirmed_flush_lsn`, where reading starts. The server may remove earlier WAL.
        confirmed: u64,
        /// The process id of the WAL sender that is reading the slot.
        active_pid: Option<i32>,
    },
    /// A session is still creating the slot. Creation waits for all transactions that are open on the server.
    Making {
        /// The process id of that session.
        pid: i32,
    },
    /// The slot can never be read again, for the given reason. Usually the server has removed WAL that the slot needed.
    Lost(String),
    /// An incompatible slot has the same name. The text describes that slot.
    Foreign(String),
}

/// How [`drop_slot`] treats a slot that a session is using.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfActive {
    Keep,
    Fail,
}

pub(crate) async fn state(client: &Client, name: &str) -> Result<SlotState, Error> {
    let sql = "
        select plugin, database = current_database() as is_local, temporary, wal_status, confirmed_flush_lsn, active_pid
          from pg_replication_slots where slot_name = $1";
    let Some(row) = client.query_typed_opt(sql, &[(&name, Type::NAME)]).await? else {
        return Ok(SlotState::Missing);
    };
    let plugin: Option<&str> = row.try_get("plugin")?;
    let is_local: Option<bool> = row.try_get("is_local")?;
    if plugin != Some("pgoutput") || is_local != Some(true) || row.try_get("temporary")? {
        return Ok(SlotState::Foreign(format!(
            "incompatible (plugin {}; expected a permanent pgoutput slot in this database)",
            plugin.unwrap_or("none")
        )));
    }
    let wal_status: Option<&str> = row.try_get("wal_status")?;
    let confirmed: Option<PgLsn> = row.try_get("confirmed_flush_lsn")?;
    let active_pid: Option<i32> = row.try_get("active_pid")?;
    if let (None, Some(pid)) = (confirmed, active_pid) {
        return Ok(SlotState::Making { pid });
    }
    Ok(match (wal_status, confirmed) {
        (Some("lost") | None, _) => {
            SlotState::Lost("the server removed WAL that the slot needed (max_slot_wal_keep_size)".to_owned())
        }
        (Some(_), None) => SlotState::Lost("the slot's creation never finished".to_owned()),
        (Some(_), Some(confirmed)) => SlotState::Usable { confirmed: u64::from(confirmed), active_pid },
    })
}

/// Creates a slot on a server with this `server_version_num`, and returns the LSN from which it can be read.
pub(crate) async fn create(client: &Client, name: &str, version: i32) -> Result<u64, Error> {
    // Postgres 17 can synchronise the slot to a standby, so that it survives a failover.
    let failover = if version >= 170_000 { ", failover => true" } else { "" };
    let create = format!("select lsn from pg_create_logical_replication_slot($1, 'pgoutput'{failover})");
    let rows = query_as_login(client, &create, &[&name]).await?;
    let lsn: PgLsn = rows.first().ok_or(Error::Decode("the new slot has no LSN"))?.try_get("lsn")?;
    tracing::info!(slot = name, %lsn, "created the replication slot");
    Ok(u64::from(lsn))
}

/// Tells the server to end this session if its client disconnects during a query. This matters during slot creation,
/// which waits for open transactions. Without the setting, an abandoned session would keep its locks during that wait,
/// and then leave an unread slot behind. A failure to apply the setting is only logged, because some operating systems
/// do not support it.
pub(crate) async fn detect_client_disconnect(client: &Client) {
    if let Err(error) = configure_session(client, "set client_connection_check_interval = 1000").await {
        tracing::debug!(%error, "failed to set client_connection_check_interval");
    }
}

/// Drops the outbox's slot. Returns whether a slot was dropped.
pub(super) async fn drop_slot(client: &Client, if_active: IfActive) -> Result<bool, Error> {
    let sql = "select pg_drop_replication_slot(slot_name) from pg_replication_slots
                where slot_name = 'brew_outbox_' || (select oid from pg_database where datname = current_database())
                  and database = current_database() and plugin = 'pgoutput' and not (active and $1)";
    Ok(!query_as_login(client, sql, &[&(if_active == IfActive::Keep)]).await?.is_empty())
}

/// Drops the outbox's slot. If the role lacks the privilege to do so, only logs a warning, because such a role can
/// still publish by polling.
pub(super) async fn drop_if_permitted(client: &Client, if_active: IfActive) -> Result<(), Error> {
    match drop_slot(client, if_active).await {
        Err(Error::Session(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            let warning = "permission denied to drop the unused replication slot, which still retains WAL";
            tracing::warn!(error = telemetry::chain(&error), "{warning}");
            Ok(())
        }
        other => other.map(drop),
    }
}

/// Runs `sql` as the login role, which is also the role of the replication connection. The session's current role may
/// differ, because a database can be configured to switch every session to the role that owns the tables. The owner
/// role can neither manage slots nor terminate the replication connection.
pub(crate) async fn query_as_login(
    client: &Client,
    sql: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, Error> {
    client.batch_execute("begin; set local role none").await?;
    let rows = client.query(sql, parameters).await;
    // Commit even if the query failed, to end the transaction. Postgres then rolls it back instead.
    client.batch_execute("commit").await?;
    Ok(rows?)
}
