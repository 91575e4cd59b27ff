//! The steps of a handover from a running Debezium connector to a bridge. A bridge is a trigger that copies rows from
//! an application's own outbox table to Brew's outbox.
//!
//! Only the connector sends the rows that were committed before the trigger existed. Brew must wait until all of those
//! rows are sent. Otherwise a newer event could overtake one of them.

use tokio_postgres::{Client, types::Type};

use super::error::BridgeError;
use crate::{connector::options::Connector, output::print_line};

/// Prints the operator's next steps. The bridge's trigger must exist.
pub(super) async fn print_steps(
    client: &Client,
    connector: &Connector,
    unbridged: &[String],
) -> Result<(), BridgeError> {
    let compression = connector.get("producer.override.compression.type").unwrap_or("none");
    print_line(format_args!(
        "keep the connector's compression, so that every consumer can read Brew's records: \
         BREW__KAFKA__CLIENT__COMPRESSION_TYPE={compression}, unless the Connect worker sets another"
    ));
    print_line(
        "if the connector creates its topics, create new ones yourself from now on, or let Brew create them with the \
         broker's defaults: BREW__KAFKA__CLIENT__ALLOW_AUTO_CREATE_TOPICS=true",
    );
    let state = "
        select pg_current_wal_insert_lsn()::text as lsn, paused_at is not null as is_paused
          from outbox_control, pg_replication_slots where slot_name = $1 and database = current_database()";
    let slot = connector.slot();
    print_line(match client.query_typed(state, &[(&slot, Type::TEXT)]).await?.pop() {
        _ if !unbridged.is_empty() => steps(connector, unbridged, ""),
        Some(row) if row.try_get("is_paused")? => steps(connector, unbridged, row.try_get("lsn")?),
        Some(_) => format!("the outbox is not paused, although the connector's slot {slot} still exists"),
        None => format!("this database has no replication slot {slot}, so the outbox was not paused"),
    });
    Ok(())
}

/// Returns the steps of the handover. `lsn` is a WAL position after the commit that created the bridge's trigger.
pub(super) fn steps(connector: &Connector, unbridged: &[String], lsn: &str) -> String {
    if !unbridged.is_empty() {
        return format!(
            "keep the connector running, and bridge its other tables with --table: {unbridged:?}"
        );
    }
    let slot = connector.slot();
    format!(
        "the outbox stays paused until you have completed the handover:
1. Wait until the connector has sent all older rows. This query then returns true:
     select confirmed_flush_lsn >= '{lsn}' from pg_replication_slots where slot_name = '{slot}';
2. Stop the connector.
3. Start outbox-publisher, and run: brewctl outbox resume
4. Drop the slot, which would otherwise retain WAL:
     select pg_drop_replication_slot('{slot}');"
    )
}
