//! Reads the state that each consumer has stored in an inbox.

use std::collections::BTreeMap;

use inbox::{
    Session,
    status::{ConsumerStatus, consumer_status},
};

use super::access::can_read_receiver_tables;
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
    let mut statuses = BTreeMap::new();

    if can_read_receiver_tables(&client).await? {
        let tx = begin_search(&mut client).await?;
        // A status counts all waiting events, which an index only slows down.
        tx.batch_execute("set local enable_seqscan = on").await?;
        for row in tx.query_typed(NAMES, &[]).await? {
            let consumer: String = row.try_get("consumer")?;
            let status = consumer_status(Session::new(tx.client(), &consumer)).await?;
            statuses.insert(consumer, status);
        }
        tx.commit().await?;
    }

    pool.give_back(database, client);
    Ok(statuses)
}
