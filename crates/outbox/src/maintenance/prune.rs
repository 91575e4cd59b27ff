//! Indexes the partitions of past days, and drops the expired ones.
//!
//! Before a partition is dropped, it is locked, and a separate statement then checks that all its rows have expired.
//! Checking only before the lock would lose an event that commits between the check and the lock.

use std::time::Duration;

use time::{OffsetDateTime, UtcOffset};
use tokio_postgres::{Client, Error as DbError};

use super::{
    MaintenanceOptions, MaintenanceReport, UNSETTLED, begin_with_timeouts, daily_partitions, partition_name,
};
use crate::{Error, connection::configure_session};

/// Adds a partial index to each partition that is older than yesterday's. The index covers the rows that are neither
/// published nor discarded.
pub(super) async fn index_past_days(
    client: &Client,
    options: MaintenanceOptions,
    report: &mut MaintenanceReport,
) -> Result<(), Error> {
    let now: OffsetDateTime = client.query_one("select clock_timestamp()", &[]).await?.try_get(0)?;
    let yesterday = partition_name((now - time::Duration::DAY).to_offset(UtcOffset::UTC).date());
    for table in daily_partitions(client).await? {
        if table < yesterday {
            report.ok_or_postpone(&table, index_unsettled(client, options, &table).await)?;
        }
    }
    Ok(())
}

/// Drops each partition in which every row has been published or discarded for longer than `retention`.
pub(super) async fn drop_expired(
    client: &mut Client,
    options: MaintenanceOptions,
    retention: Duration,
    report: &mut MaintenanceReport,
) -> Result<(), Error> {
    let now: OffsetDateTime = client.query_one("select clock_timestamp()", &[]).await?.try_get(0)?;
    let cutoff = now - retention;
    for table in daily_partitions(client).await? {
        // Consider a partition only if its day ended before the cutoff.
        if table < partition_name(cutoff.to_offset(UtcOffset::UTC).date())
            && let Some(Some(rows)) =
                report.ok_or_postpone(&table, drop_if_settled(client, options, &table, cutoff).await)?
        {
            report.pruned.push((table, rows));
        }
    }
    Ok(())
}

/// Drops `table` if all its rows were published or discarded before `cutoff`. Returns the number of rows dropped, or
/// `None` if the table was kept.
async fn drop_if_settled(
    client: &mut Client,
    options: MaintenanceOptions,
    table: &str,
    cutoff: OffsetDateTime,
) -> Result<Option<i64>, DbError> {
    // 1. Check the rows without a lock, and build the indexes that the check in step 3 needs.
    if has_adopted_rows(client, table).await? {
        return Ok(None);
    }
    let Some(rows) = count_if_settled(client, table, cutoff).await? else { return Ok(None) };
    index_unsettled(client, options, table).await?;
    ensure_index(client, options, table, "settled", "using brin (published_at, discarded_at)").await?;

    // 2. Lock the parent table and then the partition, because dropping the partition needs both locks. Every session
    //    locks them in this order, which avoids deadlocks.
    let tx = begin_with_timeouts(client, options).await?;
    tx.batch_execute(&format!(
        "set local enable_seqscan = off;
         lock table only outbox in access exclusive mode;
         lock table {table} in access exclusive mode"
    ))
    .await?;

    // 3. Check the rows again. Each subquery must use an index, because the lock now blocks all readers and writers.
    let is_expired = format!(
        "select not exists (select from {table} where {UNSETTLED})
            and not exists (select from {table} where published_at >= $1)
            and not exists (select from {table} where discarded_at >= $1)"
    );
    if !tx.query_one(&is_expired, &[&cutoff]).await?.try_get::<_, bool>(0)? {
        return Ok(None);
    }

    // 4. Drop the partition, and record it in `outbox_prunes`.
    tx.batch_execute(&format!("drop table {table}")).await?;
    tx.execute("insert into outbox_prunes (partition, rows) values ($1, $2)", &[&table, &rows]).await?;
    tx.commit().await?;
    Ok(Some(rows))
}

/// Whether `table` has rows that `migrate --adopt` copied from an application's own outbox table. Returns false once an
/// operator has allowed pruning them.
async fn has_adopted_rows(client: &Client, table: &str) -> Result<bool, DbError> {
    // Read `keep_through_id` through `to_jsonb`, so that the query also works before the migration that adds the
    // column.
    let sql = format!(
        "select from outbox_control c
          where (to_jsonb(c) ->> 'keep_through_id')::bigint >= (select min(id) from {table})"
    );
    Ok(client.query_opt(&sql, &[]).await?.is_some())
}

/// Returns the number of rows in `table` if all were published or discarded before `cutoff`. The count may be slow, but
/// it blocks no writer. A row that is inserted after the count is not lost. Such a row cannot have been published
/// before the cutoff, so [`drop_if_settled`] finds it when checking again under the lock, and keeps the table.
async fn count_if_settled(
    client: &Client,
    table: &str,
    cutoff: OffsetDateTime,
) -> Result<Option<i64>, DbError> {
    let all_settled = format!("select not exists (select from {table} where {UNSETTLED})");
    if !client.query_one(&all_settled, &[]).await?.try_get::<_, bool>(0)? {
        return Ok(None);
    }
    let count = format!(
        "select count(*) as total, count(*) filter (where coalesce(published_at, discarded_at) < $1) as expired
           from {table}"
    );
    let counts = client.query_one(&count, &[&cutoff]).await?;
    let (total, expired): (i64, i64) = (counts.try_get("total")?, counts.try_get("expired")?);
    Ok((total == expired).then_some(total))
}

/// Creates a partial index on the rows of `table` that are neither published nor discarded, so that they can be found
/// without a full scan. The index makes it slower to mark rows as published, so it is created only after the
/// partition's day has ended.
async fn index_unsettled(client: &Client, options: MaintenanceOptions, table: &str) -> Result<(), DbError> {
    ensure_index(client, options, table, "unsettled", &format!("(id) where {UNSETTLED}")).await
}

/// Creates the index `{table}_{suffix}` without blocking writers, unless a valid one exists.
async fn ensure_index(
    client: &Client,
    options: MaintenanceOptions,
    table: &str,
    suffix: &str,
    definition: &str,
) -> Result<(), DbError> {
    let name = format!("{table}_{suffix}");
    let sql = "select indisvalid from pg_index where indexrelid = to_regclass($1)";
    let is_valid: Option<bool> =
        client.query_opt(sql, &[&name]).await?.map(|row| row.try_get(0)).transpose()?;
    if is_valid == Some(true) {
        return Ok(());
    }
    let previous_timeout: String = client.query_one("show lock_timeout", &[]).await?.try_get(0)?;
    let create = async {
        if is_valid == Some(false) {
            // Drop the invalid index that an interrupted run has left behind.
            let timeout = options.lock_timeout.as_millis();
            client.batch_execute(&format!("set local lock_timeout = {timeout}; drop index {name}")).await?;
        }
        // Allow a long lock timeout. A concurrent index build blocks no reader or writer, but it waits for every older
        // query on any table.
        configure_session(client, "set lock_timeout = '5min'").await?;
        client.batch_execute(&format!("create index concurrently {name} on {table} {definition}")).await
    };
    let result = create.await;
    configure_session(client, &format!("set lock_timeout = '{previous_timeout}'")).await?;
    result
}
