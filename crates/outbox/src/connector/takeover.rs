//! The handover from Debezium.

use database::Migration;
use tokio_postgres::Client;

use super::{
    Definition,
    coverage::Ignorable,
    is_spill, not_ready,
    predecessor::{predecessor, succeed_predecessor},
    state::{Capture, FOREIGN_SLOT_FIX, State, progress_from},
};
use crate::{
    Error,
    bridge::bridges,
    cdc::{CdcSetup, SlotState, slot},
    install::{install, missing_migrations, require_current},
};

const LOST_STATE: &str = "the stored position of an earlier takeover was deleted";

/// Checks that this login could read the connector's tables from the WAL. The connector may still be running.
pub async fn check_source(client: &Client, definition: &Definition) -> Result<(), Error> {
    CdcSetup::of_server(client).await?.usable()?;
    require_only_spill(client, &definition.slot).await?;
    let catalog = definition.catalog(client, &[]).await?;
    catalog.require_tables()?;
    let name = &definition.slot;
    let problem = match slot::state(client, name).await? {
        SlotState::Usable { .. } => return catalog.at_takeover().map(drop),
        SlotState::Missing if predecessor(client, definition).await?.is_some() => return Ok(()),
        SlotState::Missing | SlotState::Making { .. } => "does not exist".to_owned(),
        SlotState::Lost(why) => format!("is lost, because {why}"),
        SlotState::Foreign(what) => {
            return Err(not_ready(format!("the slot {name} is {what}"), FOREIGN_SLOT_FIX));
        }
    };
    let fix = format!(
        "check slot.name, plugin.name and the database; to publish only the events from now on, create the slot with \
         pg_create_logical_replication_slot('{name}', 'pgoutput')"
    );
    Err(not_ready(format!("the slot {name} {problem}, so its unsent events cannot be recovered"), fix))
}

/// Whether the connector is still reading its slot, and nothing else is known to prevent the takeover.
pub async fn awaits_connector(client: &Client, definition: &Definition) -> Result<bool, Error> {
    let slot = definition.predecessor.as_ref().unwrap_or(&definition.slot);
    let is_read = "select from pg_replication_slots where slot_name = $1 and active";
    Ok(client.query_opt(is_read, &[slot]).await?.is_some()
        && !is_spill(client).await?
        && check_source(client, definition).await.is_ok())
}

/// A second spill would leave the unsent events of the first behind.
async fn require_only_spill(client: &Client, slot: &str) -> Result<(), Error> {
    let schemas = "
        select relnamespace::regnamespace::text from pg_class c join pg_attribute on attrelid = c.oid
         where relname = 'outbox_stream' and relkind = 'r' and attname = 'connector' and atttypid = 'jsonb'::regtype
           and c.oid is distinct from to_regclass('outbox_stream') and not row_security_active(c.oid)
           and has_schema_privilege(relnamespace, 'usage') and has_table_privilege(c.oid, 'select')";
    for row in client.query(schemas, &[]).await? {
        let schema: &str = row.try_get(0)?;
        let has_slot = format!(
            "select from only {schema}.outbox_stream where connector #>> '{{definition, slot}}' = $1"
        );
        if !client.query(&has_slot, &[&slot]).await?.is_empty() {
            let what = format!("the schema {schema} already has the position of the slot {slot}");
            return Err(not_ready(what, "use that ?schema= in the database URL"));
        }
    }
    Ok(())
}

/// Fails if an earlier takeover's state was deleted, which may have held a gap.
pub async fn check_state_is_kept(client: &Client) -> Result<(), Error> {
    match has_lost_state(client).await? {
        true => {
            Err(not_ready(LOST_STATE, "start the publisher with the connector's file, and accept its gap"))
        }
        false => Ok(()),
    }
}

/// Only connector mode sets `outbox_shard.streamed` to null.
async fn has_lost_state(client: &Client) -> Result<bool, Error> {
    let is_readable = "
        select from pg_attribute
         where (attrelid, attname) in ((to_regclass('outbox_stream'), 'connector'),
                                       (to_regclass('outbox_shard'), 'streamed'))
           and has_table_privilege(attrelid, 'select') and not row_security_active(attrelid)";
    let orphans = "select from outbox_shard
                    where streamed is null and not exists (select from outbox_stream where connector is not null)";
    Ok(client.query_typed(is_readable, &[]).await?.len() == 2
        && !client.query_typed(orphans, &[]).await?.is_empty())
}

/// Installs the spill in `schema`, unless it exists. Fails until the connector has stopped, because a running
/// connector may capture Brew's tables. Fails with [`Error::Outdated`] if an existing spill lacks a migration.
pub async fn take_over(
    client: &mut Client,
    definition: &Definition,
    migrations: &[Migration],
    schema: Option<&str>,
) -> Result<(), Error> {
    if is_spill(client).await? {
        require_current(client).await?;
    }
    match State::load(client).await? {
        Some(state) if state.definition.slot == definition.slot => return Ok(()),
        Some(state) => {
            return Err(in_use(format!("this outbox belongs to the slot {}", state.definition.slot)));
        }
        None => check_source(client, definition).await?,
    }
    let is_unproved = definition.predecessor.is_some() && !succeed_predecessor(client, definition).await?;
    if let SlotState::Usable { active_pid: Some(pid), .. } = slot::state(client, &definition.slot).await? {
        return Err(not_ready(
            format!("process {pid} is reading the slot {}", definition.slot),
            "stop the connector",
        ));
    }
    if !missing_migrations(client, migrations).await?.is_empty() {
        install(client, migrations, schema).await?;
    }

    let is_repeated = has_lost_state(client).await?;
    if !is_repeated {
        check_no_other_writer(client).await?;
    }

    let catalog = definition.catalog(client, &[]).await?;
    let progress = progress_from(0);
    let mut state = State {
        definition: definition.clone(),
        capture: Capture::default().accept(&catalog, Ignorable::Unexpected)?,
        progress,
        taken_over_at: progress.complete_at,
        stop: None,
        is_undecodable: false,
        gaps: Vec::new(),
    };
    if is_repeated {
        state.record_gap(LOST_STATE);
    } else if is_unproved {
        state.record_gap("the connector's slot was dropped before the takeover");
    }

    let tx = database::session::begin(client).await?;
    let register = "update outbox_stream set connector = $1, gaps = gaps || $2 where connector is null";
    tx.execute(register, &[&serde_json::to_value(&state)?, &serde_json::to_value(&state.gaps)?]).await?;
    tx.batch_execute("update outbox_shard set streamed = null where streamed is not null").await?;
    Ok(tx.commit().await?)
}

/// Fails unless the installed outbox can become a spill.
pub async fn check_no_other_writer(client: &Client) -> Result<(), Error> {
    let has_events = "select from outbox where headers -> 'outbox-spilled' is null limit 1";
    if !client.query_typed(has_events, &[]).await?.is_empty() || !bridges(client).await?.is_empty() {
        return Err(in_use("this outbox already has other writers".to_owned()));
    }
    Ok(())
}

fn in_use(what: String) -> Error {
    not_ready(what, "give each connector its own ?schema= in the database URL")
}
