//! Reads the state that each consumer has stored in an inbox.

use std::collections::BTreeMap;

use inbox::{
    Session,
    status::{ConsumerStatus, consumer_status},
};
use tokio_postgres::Client;

use super::access::{has_inbox, has_receiver_grants};
use crate::{Database, Pool, Result, connection::begin_search};

const NAMES: &str = "
    select consumer from inbox_consumers union select consumer from inbox_offsets
     union select consumer from inbox_waiting";

/// Returns the state of each consumer that is registered, or has offsets or waiting events. The result is empty if the
/// inbox is absent, or this role may not read it.
pub async fn consumer_statuses(
    pool: &mut Pool,
    database: &Database,
) -> Result<BTreeMap<String, ConsumerStatus>> {
    let mut client = pool.take(database).await?;
    has_inbox(&client).await?;
    let statuses = read_statuses(&mut client).await?;
    pool.give_back(database, client);
    Ok(statuses)
}

/// Like [`consumer_statuses`], for a caller that has checked the schema.
pub(crate) async fn read_statuses(client: &mut Client) -> Result<BTreeMap<String, ConsumerStatus>> {
    let mut statuses = BTreeMap::new();
    if has_receiver_grants(client).await? {
        let tx = begin_search(client).await?;
        // A status counts all waiting events, which an index only slows down.
        tx.batch_execute("set local enable_seqscan = on").await?;
        for row in tx.query_typed(NAMES, &[]).await? {
            let consumer: String = row.try_get("consumer")?;
            let status = consumer_status(Session::new(tx.client(), &consumer)).await?;
            statuses.insert(consumer, status);
        }
        tx.commit().await?;
    }
    Ok(statuses)
}
