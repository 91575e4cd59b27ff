//! The handover from a connector whose slot has another plugin than pgoutput.

use tokio_postgres::{Client, types::PgLsn};

use super::{Definition, not_ready};
use crate::{
    Error,
    cdc::{CdcSetup, SlotState, slot},
};

/// A connector's slot that Brew cannot read.
pub(super) struct Predecessor {
    confirmed: u64,
    is_active: bool,
}

pub(super) async fn predecessor(
    client: &Client,
    definition: &Definition,
) -> Result<Option<Predecessor>, Error> {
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
pub(super) async fn succeed_predecessor(client: &Client, definition: &Definition) -> Result<bool, Error> {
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
            let tables = definition.catalog(client, &[]).await?.tables;
            for row in client.query(statement, &[&definition.publication, &tables]).await? {
                client.batch_execute(row.try_get(0)?).await?;
            }
            definition.catalog(client, &[]).await?.at_takeover()?;
            slot::create(client, &definition.slot, CdcSetup::of_server(client).await?.version).await?
        }
    };
    if old.confirmed < start {
        // With each event, Debezium confirms the commit before that event's transaction. This commit lets one event
        // take it past `start`. Postgres would not decode an empty transaction.
        client.batch_execute("select pg_logical_emit_message(true, 'brew', '')").await?;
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
