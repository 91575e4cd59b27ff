//! Reports and changes the state that a consumer keeps in its database.

pub(crate) mod control;
pub(crate) mod decide;
pub(crate) mod export;
pub(crate) mod group;
pub(crate) mod results;

use std::collections::{BTreeMap, BTreeSet};

use inbox::internal::{ConsumerStatus, Session, consumer_status};
use tokio_postgres::Client;

use crate::{Database, Error, Pool, Result, connection::begin_search, dead_letters::consumer_names};

const NAMES: &str = "
    select consumer from inbox_consumers union select consumer from inbox_offsets
     union select consumer from inbox_waiting";

const IS_RECEIVER: &str = "
    select where exists (select from inbox_consumers where consumer = $1)
              or exists (select from inbox_waiting where consumer = $1)";

/// Returns the state of each consumer that is registered, or has offsets or waiting events. The result is empty if the
/// inbox is absent or not migrated.
pub async fn consumer_statuses(
    pool: &mut Pool,
    database: &Database,
) -> Result<BTreeMap<String, ConsumerStatus>> {
    let mut client = pool.take(database).await?;
    let mut statuses = BTreeMap::new();

    if has_receiver_tables(&client).await? {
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

/// Returns the names of the consumers that have stored ids or offsets, and are not retired. Returns none if this role
/// may not read the ids.
pub async fn active_consumers(database: &Database) -> Result<BTreeSet<String>> {
    let mut client = database.open().await?;
    if !can_read(&client, "processed_outbox_ids").await? {
        return Ok(BTreeSet::new());
    }
    Ok(consumer_names(&mut client).await?.active)
}

/// Whether the tables of the migration `inbox_0009` exist, and this role may read them.
pub(crate) async fn has_receiver_tables(client: &Client) -> Result<bool> {
    let sql = "
        select bool_and(has_table_privilege(to_regclass(name), 'select') is true)
          from unnest(array['inbox_waiting', 'inbox_consumers', 'inbox_offsets']) name";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}

/// Whether `table` exists, and this role may read it.
pub(crate) async fn can_read(client: &Client, table: &'static str) -> Result<bool> {
    let sql = format!("select has_table_privilege(to_regclass('{table}'), 'select') is true");
    Ok(client.query_typed_one(&sql, &[]).await?.try_get(0)?)
}

/// Whether the consumer is registered or has waiting events.
pub(crate) async fn is_receiver(session: Session<'_>) -> Result<bool> {
    Ok(has_receiver_tables(session.client).await? && !session.query(IS_RECEIVER, &[]).await?.is_empty())
}

/// Connects to `database`, and fails unless its inbox is migrated.
pub async fn open_migrated(database: &Database) -> Result<Client> {
    let client = database.open().await?;
    require_migrated(&client, database).await?;
    Ok(client)
}

pub(crate) async fn require_migrated(client: &Client, database: &Database) -> Result<()> {
    if !has_receiver_tables(client).await? {
        return Err(Error::Invalid(format!(
            "cannot read inbox_waiting, inbox_consumers and inbox_offsets in {}; check the URL and the role's \
             grants, or run `outbox-publisher migrate --inbox --no-outbox`",
            database.name
        )));
    }
    Ok(())
}
