//! The handover from Debezium.

use database::Migration;
use time::OffsetDateTime;
use tokio_postgres::{Client, types::PgLsn};

use super::{
    Definition, EventPosition, Progress,
    capture::Capture,
    not_ready,
    state::{FOREIGN_SLOT_FIX, State},
};
use crate::{CdcSetup, Error, SlotState, bridge::bridges, cdc::slot, install, missing_migrations};

/// Checks that this login could read the connector's tables from the WAL. The connector may still be running.
pub async fn check_source(client: &Client, definition: &Definition) -> Result<(), Error> {
    CdcSetup::of_server(client).await?.usable()?;
    require_only_spill(client, &definition.slot).await?;
    let capture = definition.capture(client, &[]).await?;
    capture.require_tables()?;
    let name = &definition.slot;
    let problem = match slot::state(client, name).await? {
        SlotState::Usable { .. } => return require_complete(&capture),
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

pub(super) fn require_complete(capture: &Capture) -> Result<(), Error> {
    let fix = "correct the publication or the table, or change table.include.list";
    capture.omission.as_ref().map_or(Ok(()), |omission| Err(not_ready(omission, fix)))
}

/// Installs the spill in `schema`, unless it exists. Fails until the connector has stopped, because a running
/// connector may capture Brew's tables.
pub async fn take_over(
    client: &mut Client,
    definition: &Definition,
    migrations: &[Migration],
    schema: Option<&str>,
) -> Result<(), Error> {
    let in_use = |what: String| not_ready(what, "give each connector its own ?schema= in the database URL");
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
    let has_events = "select from outbox where headers -> 'outbox-spilled' is null limit 1";
    if !client.query_typed(has_events, &[]).await?.is_empty() || !bridges(client).await?.is_empty() {
        return Err(in_use("this outbox already has other writers".to_owned()));
    }
    let progress = progress_from(0);
    let state = State {
        definition: definition.clone(),
        capture: definition.capture(client, &[]).await?,
        progress,
        taken_over_at: progress.complete_at,
        gap: is_unproved.then(|| "the connector's slot was dropped before the takeover".to_owned()),
    };
    let tx = database::session::begin(client).await?;
    let register = "update outbox_stream set connector = $1 where connector is null";
    tx.execute(register, &[&serde_json::to_value(&state)?]).await?;
    tx.batch_execute("update outbox_shard set streamed = null where streamed is not null").await?;
    Ok(tx.commit().await?)
}

pub(super) fn progress_from(lsn: u64) -> Progress {
    Progress { lsn, last_event: EventPosition::default(), complete_at: OffsetDateTime::now_utc() }
}

/// A connector's slot that Brew cannot read.
struct Predecessor {
    confirmed: u64,
    is_active: bool,
}

async fn predecessor(client: &Client, definition: &Definition) -> Result<Option<Predecessor>, Error> {
    let sql = "select coalesce(confirmed_flush_lsn, '0/0') as confirmed, active from pg_replication_slots
                where slot_name = $1 and database = current_database()";
    let Some(row) = client.query_opt(sql, &[&definition.predecessor]).await? else { return Ok(None) };
    Ok(Some(Predecessor {
        confirmed: row.try_get::<_, PgLsn>("confirmed")?.into(),
        is_active: row.try_get("active")?,
    }))
}

/// Creates Brew's own slot. Fails until the connector has sent every event before that slot's start, and has stopped.
/// Returns false if the connector's slot is gone.
async fn succeed_predecessor(client: &Client, definition: &Definition) -> Result<bool, Error> {
    let Some(old) = predecessor(client, definition).await? else { return Ok(false) };
    let start = match slot::state(client, &definition.slot).await? {
        SlotState::Usable { confirmed, .. } => confirmed,
        _ => {
            let statement = "
                select format(
                    'create publication %I for table %s with (publish = insert, publish_via_partition_root = %s)',
                    $1::text, string_agg(distinct root::text, ', '), bool_and(root = any ($2))::text)
                  from unnest($2::oid[]::regclass[]) id, coalesce(pg_partition_root(id), id) root
                having not exists (select from pg_publication where pubname = $1)";
            let tables = definition.capture(client, &[]).await?.tables;
            for row in client.query(statement, &[&definition.publication, &tables]).await? {
                client.batch_execute(row.try_get(0)?).await?;
            }
            require_complete(&definition.capture(client, &[]).await?)?;
            slot::create(client, &definition.slot, CdcSetup::of_server(client).await?.version).await?
        }
    };
    if old.confirmed < start {
        let fix = "keep the connector running until it has sent one more event and flushed its offsets";
        return Err(not_ready("the connector has not confirmed the events from before Brew's slot", fix));
    }
    if old.is_active {
        return Err(not_ready(
            "Brew's slot is ready",
            "stop the connector, and drop its slot once Brew is streaming",
        ));
    }
    Ok(true)
}
