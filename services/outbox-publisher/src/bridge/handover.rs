//! The steps of a handover from a running Debezium connector.
//!
//! Brew must not publish until the connector has sent every row that was committed before the trigger existed.
//! Otherwise a newer event could overtake one of those rows.

use tokio_postgres::{Client, types::Type};

use super::{BridgeError, connector::Connector};
use crate::output::print_line;

/// Returns the name of the connector's replication slot, if that slot exists.
pub(super) async fn find_slot(client: &Client, connector: &Connector) -> Result<Option<String>, BridgeError> {
    let name = connector.get("slot.name").unwrap_or("debezium");
    let exists = "select from pg_replication_slots where slot_name = $1 and database = current_database()";
    Ok(client.query_typed(exists, &[(&name, Type::TEXT)]).await?.pop().map(|_| name.to_owned()))
}

pub(super) async fn pause(client: &mut Client) -> Result<(), BridgeError> {
    let decider = outbox::Decider { who: "outbox-publisher bridge", why: "handover from Debezium" };
    outbox::pause(client, true, decider).await?;
    Ok(())
}

/// Prints what the operator must do once the trigger is committed.
pub(super) async fn print_steps(
    client: &Client,
    connector: &Connector,
    slot: Option<String>,
) -> Result<(), BridgeError> {
    let compression = connector.get("producer.override.compression.type").unwrap_or("none");
    print_line(format_args!(
        "keep the connector's compression, so that every consumer can read Brew's records: \
         BREW__KAFKA__CLIENT__COMPRESSION_TYPE={compression}, unless the Connect worker sets another"
    ));
    let Some(slot) = slot else {
        print_line("this database has no replication slot of the connector, so the outbox was not paused");
        return Ok(());
    };
    let lsn: String =
        client.query_typed_one("select pg_current_wal_insert_lsn()::text", &[]).await?.try_get(0)?;
    print_line(format_args!(
        "the outbox must stay paused until you have completed the handover:
1. Wait until the connector has sent all older rows. This query then returns true:
     select confirmed_flush_lsn >= '{lsn}' from pg_replication_slots where slot_name = '{slot}';
2. Stop the connector.
3. Start outbox-publisher, and run: brewctl outbox resume
4. Drop the slot, which would otherwise retain WAL:
     select pg_drop_replication_slot('{slot}');"
    ));
    Ok(())
}
