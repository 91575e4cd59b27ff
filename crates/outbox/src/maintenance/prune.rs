//! Indexes the partitions of past days, and drops the expired ones.
//!
//! Before a partition is dropped, it is locked, and a separate statement then checks that all its rows have expired.
//! Checking only before the lock would lose an event that commits between the check and the lock.

use std::time::Duration;

use time::OffsetDateTime;
use tokio::time::Instant;
use tokio_postgres::{Client, Error as DbError, Transaction};

use super::{
    MaintenanceOptions,
    days::{UNSETTLED, clock, cutoff, daily_partitions, partition_name},
    history::{Cause, Obstacle},
    run::Run,
};
use crate::{Error, connection::configure_session};

/// Each drop under one lock is a subtransaction, and more than 64 of those slow down every session's snapshots.
const MAX_DROPS_PER_LOCK: usize = 50;

/// A partition that had only expired rows when it was checked without a lock.
struct Expired {
    table: String,
    rows: i64,
}

/// The rows of a partition in which every row is published or discarded.
struct Settled {
    rows: i64,
    last_at: Option<OffsetDateTime>,
}

/// Adds a partial index to each partition that is older than yesterday's. The index covers the rows that are neither
/// published nor discarded.
pub(super) async fn index_past_days(client: &Client, run: &mut Run) -> Result<(), Error> {
    let yesterday = partition_name((run.started_at - time::Duration::DAY).date());
    for table in daily_partitions(client).await? {
        if table < yesterday {
            let indexed = index_unsettled(client, run.options, &table).await;
            run.ok_or_postpone(&table, indexed)?;
        }
    }
    Ok(())
}

/// Drops each partition in which every row has been published or discarded for longer than `retention`.
pub(super) async fn drop_expired(
    client: &mut Client,
    run: &mut Run,
    retention: Duration,
) -> Result<(), Error> {
    let cutoff = cutoff(clock(client).await?, retention);

    let mut expired = Vec::new();
    for table in daily_partitions(client).await? {
        // Consider a partition only if its day ended before the cutoff.
        if table < partition_name(cutoff.date()) {
            let prepared = prepare_if_expired(client, run, &table, cutoff).await;
            if let Some(Some(rows)) = run.ok_or_postpone(&table, prepared)?
                && !run.must_wait(&table)
            {
                expired.push(Expired { table, rows });
            }
        }
    }

    // The partitions share a lock, because writers queue behind each wait for one.
    let mut remaining = expired.iter();
    while let Some(first) = remaining.next() {
        let dropped = drop_under_one_lock(client, run, first, &mut remaining, cutoff).await;
        run.ok_or_postpone(&first.table, dropped)?;
    }
    Ok(())
}

/// Checks the rows without a lock, and builds the indexes that [`drop_if_expired`] needs. Returns the number of rows.
async fn prepare_if_expired(
    client: &Client,
    run: &mut Run,
    table: &str,
    cutoff: OffsetDateTime,
) -> Result<Option<i64>, DbError> {
    let Some(rows) = count_if_expired(client, run, table, cutoff).await? else { return Ok(None) };
    index_unsettled(client, run.options, table).await?;
    ensure_index(client, run.options, table, "settled", "using brin (published_at, discarded_at)").await?;
    Ok(Some(rows))
}

/// Drops `first`, and takes further partitions from `others` until the writers have waited for a statement timeout.
async fn drop_under_one_lock<'e>(
    client: &mut Client,
    run: &mut Run,
    first: &'e Expired,
    others: &mut std::slice::Iter<'e, Expired>,
    cutoff: OffsetDateTime,
) -> Result<(), DbError> {
    // Dropping a partition also needs the lock on its parent. Every session locks the parent first, which avoids
    // deadlocks.
    let table = &first.table;
    let locks =
        format!("set local enable_seqscan = off; lock table only outbox, {table} in access exclusive mode");
    let Some(mut tx) = run.lock(client, table, &locks).await? else { return Ok(()) };
    let locked_at = Instant::now();

    let mut pruned = Vec::new();
    for partition in std::iter::once(first).chain(others).take(MAX_DROPS_PER_LOCK) {
        run.begin_locked_step(&partition.table);
        let dropped = drop_if_expired(&mut tx, partition, cutoff).await;
        if run.ok_or_postpone(&partition.table, dropped)? == Some(true) {
            pruned.push((partition.table.clone(), partition.rows));
        }

        if locked_at.elapsed() >= run.options.statement_timeout {
            break;
        }
    }

    tx.commit().await?;
    run.report.pruned.extend(pruned);
    Ok(())
}

/// Drops the partition if all its rows were published or discarded before `cutoff`. An error leaves `tx` usable.
async fn drop_if_expired(
    tx: &mut Transaction<'_>,
    Expired { table, rows }: &Expired,
    cutoff: OffsetDateTime,
) -> Result<bool, DbError> {
    let savepoint = tx.transaction().await?;
    savepoint.batch_execute(&format!("lock table {table} in access exclusive mode")).await?;

    // Each subquery must use an index, because the lock blocks all readers and writers.
    let is_expired = format!(
        "select not exists (select from {table} where {UNSETTLED})
            and not exists (select from {table} where published_at >= $1)
            and not exists (select from {table} where discarded_at >= $1)"
    );
    if !savepoint.query_one(&is_expired, &[&cutoff]).await?.try_get::<_, bool>(0)? {
        return Ok(false);
    }

    savepoint.batch_execute(&format!("drop table {table}")).await?;
    savepoint.execute("insert into outbox_prunes (partition, rows) values ($1, $2)", &[table, rows]).await?;
    savepoint.commit().await?;
    Ok(true)
}

/// Returns the number of rows in `table` if all were published or discarded before `cutoff`. Otherwise records why the
/// table stays.
async fn count_if_expired(
    client: &Client,
    run: &mut Run,
    table: &str,
    cutoff: OffsetDateTime,
) -> Result<Option<i64>, DbError> {
    let history = &mut run.history;
    if has_adopted_rows(client, table).await? {
        history.retained_since.insert(table.to_owned(), run.started_at.unix_timestamp());
        return Ok(None);
    }

    let Some(Settled { rows, last_at }) = count_if_settled(client, table).await? else {
        let obstacle =
            Obstacle { cause: Cause::UnpublishedRows, reason: "it has an unpublished row".to_owned() };
        history.obstacles.insert(table.to_owned(), obstacle);
        return Ok(None);
    };
    history.retained_since.extend(last_at.map(|at| (table.to_owned(), at.unix_timestamp())));
    Ok(last_at.is_none_or(|at| at < cutoff).then_some(rows))
}

/// Whether `table` has rows that `migrate --adopt` copied from an application's own outbox table. Returns false once an
/// operator has allowed pruning them.
async fn has_adopted_rows(client: &Client, table: &str) -> Result<bool, DbError> {
    let sql = format!("select from outbox_control where keep_through_id >= (select min(id) from {table})");
    Ok(client.query_opt(&sql, &[]).await?.is_some())
}

/// The count may be slow, but it blocks no writer. A row that is inserted after the count is not lost. Such a row
/// cannot have been published before the cutoff, so [`drop_if_expired`] finds it when checking again under the lock.
async fn count_if_settled(client: &Client, table: &str) -> Result<Option<Settled>, DbError> {
    let all_settled = format!("select not exists (select from {table} where {UNSETTLED})");
    if !client.query_one(&all_settled, &[]).await?.try_get::<_, bool>(0)? {
        return Ok(None);
    }

    // The bounds keep a writer's `infinity` within the range of the Rust type.
    let count = format!(
        "select count(*) as rows,
                max(least(greatest(coalesce(published_at, discarded_at, now()), '2000-01-01'), '3000-01-01')) as last_at
           from {table}"
    );
    let counts = client.query_one(&count, &[]).await?;
    Ok(Some(Settled { rows: counts.try_get("rows")?, last_at: counts.try_get("last_at")? }))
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
