//! Lists the consumers that an inbox knows.

use std::collections::BTreeSet;

use inbox::Session;
use tokio_postgres::Client;

use super::access::{can_read, has_inbox, open_inbox};
use crate::{Database, Result, connection::begin_search};

/// Lists the names of the consumers that use a database's inbox. The recursive query reads one index entry per consumer
/// instead of scanning the table.
const CONSUMERS: &str = "
    with recursive known (consumer) as (
        select min(consumer) from processed_outbox_ids
         union all
        select (select min(p.consumer) from processed_outbox_ids p where p.consumer > known.consumer)
          from known where consumer is not null)
    select array(select consumer from known where consumer is not null union select consumer from dead_letter_waits)";

/// Lists the consumers that have applied no event since they were retired. A discard stores an id too.
const RETIRED: &str = "
    select array(
        select consumer
          from (select consumer, max(at) as at from inbox_decisions where action = 'retire' group by consumer) retired
         where (select true from processed_outbox_ids p
                 where p.consumer = retired.consumer and p.processed_at > retired.at
                   and p.processed_at not in (select at from dead_letter_decisions where action = 'discard')
                 order by p.processed_at desc limit 1) is null)";

/// A replay can delete all ids of a consumer, and a rename leaves none under the old name.
const WAS_CHANGED: &str = "
    select where exists (select from inbox_replays where consumer = $1)
              or exists (select from inbox_renames where $1 in (old_name, new_name))";

const REPLAYED: &str = "select array(select consumer from inbox_replays)";
const FORMER: &str = "select array(select old_name from inbox_renames where finished_at is not null)";

/// The consumers that an inbox knows.
#[derive(Default)]
pub(crate) struct ConsumerNames {
    pub(crate) active: BTreeSet<String>,
    pub(crate) retired: BTreeSet<String>,
    /// The consumers that have had a replay.
    pub(crate) replayed: BTreeSet<String>,
    /// The names that a rename has replaced.
    pub(crate) former: BTreeSet<String>,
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

/// Whether the database's inbox has this consumer, or has had it. The role must be able to read the whole inbox.
pub async fn knows_consumer(database: &Database, name: &str) -> Result<bool> {
    let mut client = open_inbox(database).await?;
    let ConsumerNames { active, retired, .. } = consumer_names(&mut client).await?;
    Ok(active.contains(name)
        || retired.contains(name)
        || !Session::new(&client, name).query(WAS_CHANGED, &[]).await?.is_empty())
}

/// Returns no names if the database has no inbox.
pub(crate) async fn consumer_names(client: &mut Client) -> Result<ConsumerNames> {
    if !has_inbox(client).await? {
        return Ok(ConsumerNames::default());
    }

    let tx = begin_search(client).await?;
    let mut retired = BTreeSet::new();
    if can_read(tx.client(), "inbox_decisions").await?
        && can_read(tx.client(), "dead_letter_decisions").await?
    {
        retired = query_names(tx.client(), RETIRED).await?;
    }
    let mut replayed = BTreeSet::new();
    let mut former = BTreeSet::new();
    if can_read(tx.client(), "inbox_replays").await? {
        replayed = query_names(tx.client(), REPLAYED).await?;
    }
    if can_read(tx.client(), "inbox_renames").await? {
        former = query_names(tx.client(), FORMER).await?;
    }

    let mut active = query_names(tx.client(), CONSUMERS).await?;
    // A replay can delete all ids of a consumer with its own client.
    active.extend(replayed.iter().cloned());
    active.retain(|name| !retired.contains(name));

    // A consumer that has failed on every event so far is known only by its stored offsets or its registration.
    for table in ["inbox_offsets", "inbox_consumers", "inbox_watches"] {
        if can_read(tx.client(), table).await? {
            let sql = format!("select array(select distinct consumer from {table})");
            active.extend(query_names(tx.client(), &sql).await?);
        }
    }

    tx.commit().await?;
    Ok(ConsumerNames { active, retired, replayed, former })
}

async fn query_names(client: &Client, sql: &str) -> Result<BTreeSet<String>> {
    let names: Vec<String> = client.query_typed_one(sql, &[]).await?.try_get(0)?;
    Ok(names.into_iter().collect())
}
