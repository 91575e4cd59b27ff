//! A background scan for pending rows that publishers would otherwise never fetch.
//!
//! Publishers fetch only the rows above an id called the watermark. A **late** row is a pending row below the
//! watermark. Such a row appears only if a writer supplies its own id, or if an operator resets `published_at` by hand.
//! The scan **requeues** late rows: it lists them in `outbox_recalled`, which publishers read regardless of the
//! watermark. The scan also repairs `outbox_blocked`, which lists the aggregates that wait behind a rejected row. A
//! repair is needed if an operator has deleted such an entry, or the parked row that an entry refers to.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, Error as DbError, Transaction, types::Type};

use crate::{Error, claim::RowKey};

/// Maximum rows to requeue in one statement.
const MAX_ROWS: i64 = 10_000;

/// The number of table pages to read in one query. 500 pages are 4 MB and take about 2 ms. The scan is split up because
/// a single query over 600,000 events would occupy every core for 250 ms and delay writers.
const PAGES_PER_QUERY: i64 = 500;

/// After each query, the scan sleeps for this multiple of the query's duration.
const SLEEP_FACTOR: u32 = 19;

/// Records the time of a scan. Updates no row if a publisher has scanned in the last $1 seconds.
const RECORD_SCAN: &str = "
    update outbox_bound set looked_at = clock_timestamp()
     where looked_at < clock_timestamp() - $1::float8 * interval '1 second'";

/// Lists each partition with its size in pages, and whether it has the `_unsettled` index. That partial index covers
/// the rows that are neither published nor discarded.
const PARTITIONS: &str = "
    select relid::regclass::text as name,
           pg_relation_size(relid) / current_setting('block_size')::bigint as pages,
           exists (select from pg_index
                    where indexrelid = to_regclass(relid::regclass || '_unsettled') and indisvalid) as indexed
      from pg_partition_tree('outbox')
     where isleaf";

/// Requeues the pending rows below the watermark, so that a publisher fetches them. Returns their number. Also unblocks
/// the aggregates whose parked row was deleted. Does nothing if any publisher has scanned within `interval`.
///
/// To limit its load, the scan sleeps for 95 % of the time, so scanning 600,000 events takes about 10 seconds. It is
/// safe to cancel.
///
/// # Errors
/// Returns an error if a query fails. A Postgres error during the scan of one partition is only logged.
pub async fn requeue_late_rows(client: &mut Client, interval: Duration) -> Result<u64, Error> {
    if client.execute(RECORD_SCAN, &[&interval.as_secs_f64()]).await? == 0 {
        return Ok(0);
    }
    release_orphaned_blocks(client).await?;
    restore_deleted_blocks(client).await?;
    let (mut requeued, mut recorded_at) = (0, Instant::now());
    for partition in client.query(PARTITIONS, &[]).await? {
        let table: String = partition.try_get("name")?;
        let (pages, indexed): (i64, bool) = (partition.try_get("pages")?, partition.try_get("indexed")?);
        let step = if indexed { pages.max(1) } else { PAGES_PER_QUERY };
        let mut from = 0;
        while from < pages {
            let page_filter = match indexed {
                true => String::new(),
                false => format!("ctid >= '({from},0)' and ctid < '({},0)' and ", from + step),
            };
            from += step;
            let started = Instant::now();
            match scan_pages(client, &table, &page_filter).await {
                Ok(rows) => requeued += rows,
                Err(error) if client.is_closed() => return Err(error),
                Err(error) => {
                    let error = telemetry::chain(&error);
                    tracing::warn!(table, error, "failed to search a partition for rows below the watermark");
                    break;
                }
            }
            tokio::time::sleep(started.elapsed() * SLEEP_FACTOR).await;
            if recorded_at.elapsed() > interval / 2 {
                // Refresh the recorded scan time, so that no other publisher starts a scan while this one is running.
                client.execute(RECORD_SCAN, &[&0_f64]).await?;
                recorded_at = Instant::now();
            }
        }
    }
    Ok(requeued)
}

/// Requeues the pending rows of `table` that are below the watermark and match `page_filter`. The filter is either
/// empty or an SQL condition that ends with `and`.
async fn scan_pages(client: &mut Client, table: &str, page_filter: &str) -> Result<u64, Error> {
    let sql = format!(
        "select id, created_at, shard
           from {table} late
          where {page_filter} id <= (select low from outbox_bound)
            and published_at is null and parked_at is null and discarded_at is null and not held
            and not exists (select from outbox_recalled r where r.shard = late.shard and r.id = late.id)
          limit $1"
    );
    let late = client.query_typed(&sql, &[(&MAX_ROWS, Type::INT8)]).await?;
    if late.is_empty() {
        return Ok(0);
    }
    let keys: Vec<RowKey> = late.iter().map(RowKey::of).collect::<Result<_, _>>()?;
    let shards: Vec<i16> = late.iter().map(|row| row.try_get("shard")).collect::<Result<_, _>>()?;
    let tx = database::session::begin(client).await?;
    // Lock the shards first, like every transaction that changes the state of rows.
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    let lock = "select from outbox_shard where shard = any ($1) order by shard for update";
    tx.query(lock, &[&shards]).await?;
    let requeued = requeue(&tx, &keys).await?;
    tx.execute("update outbox_shard set epoch = epoch + 1 where shard = any ($1)", &[&shards]).await?;
    tx.commit().await?;
    Ok(requeued)
}

/// Requeues rows, so that they are fetched regardless of the watermark. The caller must have locked their shards.
/// Returns the number of rows that were not already requeued.
pub(crate) async fn requeue(tx: &Transaction<'_>, keys: &[RowKey]) -> Result<u64, DbError> {
    let sql = "
        insert into outbox_recalled (shard, id, created_at)
        select o.shard, o.id, o.created_at
          from unnest($1::bigint[], $2::timestamptz[]) as late(id, created_at)
          join outbox o on o.id = late.id and o.created_at = late.created_at
            on conflict do nothing";
    let (ids, created) = RowKey::columns(keys);
    tx.execute(sql, &[&ids, &created]).await
}

/// Unblocks the aggregates whose parked row was deleted, by scheduling an immediate retry in `outbox_blocked`. A
/// publisher then finds no row to retry, and removes the aggregate's entry. Without a scheduled retry, the aggregate
/// would stay blocked forever.
async fn release_orphaned_blocks(client: &mut Client) -> Result<(), Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    // Lock the shards first, like every transaction that changes `outbox_blocked`.
    let lock = "
        select from outbox_shard
         where shard in (
               select b.shard from outbox_blocked b
                where b.retry_at is null
                  and not exists (select from outbox o
                                   where o.id = b.outbox_id and o.created_at = b.created_at
                                     and o.parked_at is not null))
         order by shard for update";
    if tx.query(lock, &[]).await?.is_empty() {
        return Ok(());
    }
    // The parked row may still exist: it can seem deleted while partition maintenance moves it to its daily partition.
    // Take this lock to wait until such a move has ended. The update below then checks for the row again.
    tx.batch_execute("lock table only outbox_default in access share mode").await?;
    let retry_now = "
        update outbox_blocked b set retry_at = clock_timestamp()
         where b.retry_at is null
           and not exists (select from outbox o
                            where o.id = b.outbox_id and o.created_at = b.created_at and o.parked_at is not null)";
    tx.execute(retry_now, &[]).await?;
    Ok(tx.commit().await?)
}

/// Recreates the `outbox_blocked` entry of each aggregate that has rows flagged as `held` but no entry. This happens if
/// an operator deletes an entry by hand. Each new entry is due for a retry at once. Without an entry, no publisher
/// would ever fetch the held rows.
async fn restore_deleted_blocks(client: &mut Client) -> Result<(), Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'; set local enable_seqscan = off").await?;
    let lock = "
        select shard from outbox_shard
         where shard in (
               select shard from outbox o
                where held and not exists (select from outbox_blocked b where b.aggregate_id = o.aggregate_id))
         order by shard for update";
    let shards: Vec<i16> =
        tx.query(lock, &[]).await?.iter().map(|row| row.try_get("shard")).collect::<Result<_, _>>()?;
    if !shards.is_empty() {
        let block = "
            insert into outbox_blocked (aggregate_id, outbox_id, created_at, topic, reason, retry_at)
            select distinct on (aggregate_id) aggregate_id, id, created_at, topic, 'its block was deleted', now()
              from outbox o
             where held and not exists (select from outbox_blocked b where b.aggregate_id = o.aggregate_id)
               and shard = any ($1)
             order by aggregate_id, id";
        let aggregates = tx.execute(block, &[&shards]).await?;
        tracing::warn!(aggregates, "released held rows whose entries in outbox_blocked were deleted");
    }
    Ok(tx.commit().await?)
}
