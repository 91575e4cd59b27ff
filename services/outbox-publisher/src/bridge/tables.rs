//! Checks which of a Debezium connector's captured tables have a bridge.

use outbox::connector::captured_tables;
use tokio_postgres::Client;

use super::error::{BridgeError, refuse};
use crate::connector::options::Connector;

/// Lists the captured tables by their quoted names. A partition counts as its root table.
pub(super) async fn captured(client: &Client, connector: &Connector) -> Result<Vec<String>, BridgeError> {
    let tables = captured_tables(client, &connector.definition()).await?;
    let schemas: Vec<_> = tables.iter().map(|table| &table.schema).collect();
    let names: Vec<_> = tables.iter().map(|table| &table.name).collect();
    let roots = "
        select array(select distinct
                            (pg_identify_object(c.tableoid, coalesce(pg_partition_root(c.oid), c.oid), 0)).identity
                       from pg_class c join pg_namespace n on n.oid = relnamespace
                      where (nspname, relname) in (select * from unnest($1::text[], $2::text[])))";
    Ok(client.query_one(roots, &[&schemas, &names]).await?.try_get(0)?)
}

pub(super) async fn only_captured(client: &Client, connector: &Connector) -> Result<String, BridgeError> {
    match &captured(client, connector).await?[..] {
        [only] => Ok(only.clone()),
        [] => Err(refuse("table.include.list", "matches no table, so add --table")),
        all => Err(refuse(
            "table.include.list",
            format_args!("matches {}; bridge each with --table, or use connector mode", all.join(", ")),
        )),
    }
}

/// Lists the captured tables other than `table` whose events would end with the connector.
pub(super) async fn unbridged(
    client: &Client,
    connector: &Connector,
    table: &str,
) -> Result<Vec<String>, BridgeError> {
    let bridges = outbox::bridge::bridges(client).await?;
    let mut others = captured(client, connector).await?;
    others.retain(|other| other != table && bridges.iter().all(|bridge| bridge.table != *other));
    Ok(others)
}

/// Fails if the connector would capture Brew's own tables in `schema`. Debezium's router would stop at the first row
/// from one of those tables.
pub(super) async fn check_capture(
    client: &Client,
    connector: &Connector,
    schema: &str,
) -> Result<(), BridgeError> {
    let own_table = "
        select name
          from unnest('{outbox, outbox_20000101, outbox_default, outbox_decisions, outbox_shard}'::text[]) own,
               concat($1::text, '.', own) name
         where name ~* $2 limit 1";
    let Some(row) = client.query_opt(own_table, &[&schema, &connector.definition().table_pattern]).await?
    else {
        return Ok(());
    };
    let table: &str = row.try_get(0)?;
    Err(refuse(
        "table.include.list",
        format_args!("must leave out Brew's table {table}; change the running connector first"),
    ))
}
