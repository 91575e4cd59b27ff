//! Rows that came below the bound, which only writers outside the contract can bring about: with ids of their own, or
//! by making a published row pending again by hand.

use std::time::{Duration, Instant};

use time::OffsetDateTime;
use tokio_postgres::{Client, Transaction, types::Type};

use crate::Error;

/// So many are recalled at once.
const AT_ONCE: i64 = 10_000;

/// So much of a table is read at once: 4 MB, about 2 ms. All of it in one go kept every core busy for a quarter of a
/// second after 600,000 events, and who wrote meanwhile waited.
const PAGES: i64 = 500;

/// And after each piece the search rests so many times as long as that took.
const REST: u32 = 19;

/// Whether it is this caller's turn: nobody has looked for so many seconds.
const TURN: &str = "
    update outbox_bound set looked_at = clock_timestamp()
     where looked_at < clock_timestamp() - $1::float8 * interval '1 second'";

/// Each partition, how many pages it has, and whether it is sealed: then an index has its pending rows.
const PARTITIONS: &str = "
    select relid::regclass::text,
           pg_relation_size(relid) / current_setting('block_size')::bigint,
           exists (select from pg_index
                    where indexrelid = to_regclass(relid::regclass || '_unsettled') and indisvalid)
      from pg_partition_tree('outbox')
     where isleaf";

/// Of the rows of a partition, or a piece of it, those that no claim would find; without a lock.
const LATE: &str = "
       id <= (select low from outbox_bound)
       and published_at is null and parked_at is null and discarded_at is null and not held
       and not exists (select from outbox_recalled r where r.shard = late.shard and r.id = late.id)
     limit $1";

/// $1 and $2: ids and their created_at.
const RECALL: &str = "
    insert into outbox_recalled (shard, id, created_at)
    select o.shard, o.id, o.created_at
      from unnest($1::bigint[], $2::timestamptz[]) as late(id, created_at)
      join outbox o on o.id = late.id and o.created_at = late.created_at
        on conflict do nothing";

/// Has rows sent wherever the bound is. The caller holds their shards. Returns how many were not recalled before.
pub(crate) async fn recall(
    tx: &Transaction<'_>,
    ids: &[i64],
    created: &[OffsetDateTime],
) -> Result<u64, tokio_postgres::Error> {
    tx.execute(RECALL, &[&ids, &created]).await
}

/// Of `outbox_blocked b`, aggregates that wait for a parked row that somebody has deleted.
const HEAD_IS_GONE: &str = "
           b.retry_at is null
       and not exists (select from outbox o
                        where o.id = b.outbox_id and o.created_at = b.created_at and o.parked_at is not null)";

/// Finds rows that no claim will look for, and recalls them, so that the next does. Returns how many there were. Frees
/// aggregates that wait for a row that is gone. Of all publishers of an outbox one does so in `every`; for the others,
/// and in between, there is nothing to do.
///
/// Takes a twentieth of the database's time, and so a while: some 10 s for 600,000 events. Safe to cancel.
///
/// # Errors
/// The database's.
pub async fn recall_late(client: &mut Client, every: Duration) -> Result<u64, Error> {
    if client.execute(TURN, &[&every.as_secs_f64()]).await? == 0 {
        return Ok(0);
    }
    free(client).await?;
    restore_blocks(client).await?;
    let (mut recalled, mut told) = (0, Instant::now());
    for row in client.query(PARTITIONS, &[]).await? {
        let (table, pages, sealed): (String, i64, bool) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let step = if sealed { pages.max(1) } else { PAGES };
        let mut from = 0;
        while from < pages {
            let piece = match sealed {
                true => String::new(),
                false => format!("ctid >= '({from},0)' and ctid < '({},0)' and ", from + step),
            };
            from += step;
            let began = Instant::now();
            match recall_piece(client, &format!("from {table} late where {piece}")).await {
                Ok(rows) => recalled += rows,
                Err(error) if client.is_closed() => return Err(error),
                Err(error) => {
                    let error = telemetry::chain(&error);
                    tracing::warn!(table, error, "failed to search a partition for rows below the watermark");
                    break;
                }
            }
            tokio::time::sleep(began.elapsed() * REST).await;
            if told.elapsed() > every / 2 {
                // Or another publisher begins as well.
                client.execute(TURN, &[&0_f64]).await?;
                told = Instant::now();
            }
        }
    }
    Ok(recalled)
}

/// Has the next claims let aggregates go whose parked row is gone; nothing else would find it.
async fn free(client: &mut Client) -> Result<(), Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    // Publishers first, as everybody does who changes what waits.
    let lock = format!(
        "select from outbox_shard
          where shard in (select b.shard from outbox_blocked b where {HEAD_IS_GONE}) order by shard for update"
    );
    if tx.query(&lock, &[]).await?.is_empty() {
        return Ok(());
    }
    // Rows that are just being moved to their day are not gone: looked at again when that has ended.
    tx.batch_execute("lock table only outbox_default in access share mode").await?;
    let due = format!("update outbox_blocked b set retry_at = clock_timestamp() where {HEAD_IS_GONE}");
    tx.execute(&due, &[]).await?;
    Ok(tx.commit().await?)
}

/// Gives held rows a block that is due, if theirs was deleted by hand. No claim would ever fetch them otherwise.
async fn restore_blocks(client: &mut Client) -> Result<(), Error> {
    const UNBLOCKED: &str = "
        from outbox o where held and not exists (select from outbox_blocked b where b.aggregate_id = o.aggregate_id)";
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'; set local enable_seqscan = off").await?;
    let lock = format!(
        "select shard from outbox_shard where shard in (select shard {UNBLOCKED}) order by shard for update"
    );
    let shards: Vec<i16> =
        tx.query(&lock, &[]).await?.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?;
    if !shards.is_empty() {
        let block = format!(
            "insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
             select distinct on (aggregate_id) aggregate_id, id, created_at, topic, 'its block was deleted', now()
             {UNBLOCKED} and shard = any ($1) order by aggregate_id, id"
        );
        let aggregates = tx.execute(&block, &[&shards]).await?;
        tracing::warn!(aggregates, "released held rows whose entries in outbox_blocked were deleted");
    }
    Ok(tx.commit().await?)
}

async fn recall_piece(client: &mut Client, piece: &str) -> Result<u64, Error> {
    let late = format!("select id, created_at, shard {piece}{LATE}");
    let late = client.query_typed(&late, &[(&AT_ONCE, Type::INT8)]).await?;
    if late.is_empty() {
        return Ok(0);
    }
    let (mut ids, mut created, mut shards) = (Vec::new(), Vec::new(), Vec::new());
    for row in &late {
        ids.push(row.try_get::<_, i64>(0)?);
        created.push(row.try_get::<_, OffsetDateTime>(1)?);
        shards.push(row.try_get::<_, i16>(2)?);
    }
    let tx = database::session::begin(client).await?;
    // Publishers first, as everybody does who changes rows.
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    let lock = "select from outbox_shard where shard = any ($1) order by shard for update";
    tx.query(lock, &[&shards]).await?;
    let recalled = recall(&tx, &ids, &created).await?;
    let rise = "update outbox_shard set epoch = epoch + 1 where shard = any ($1)";
    tx.execute(rise, &[&shards]).await?;
    tx.commit().await?;
    Ok(recalled)
}
