//! Creates the daily partitions, and moves their rows out of the default partition.

use std::collections::BTreeSet;

use time::{Date, Duration, OffsetDateTime};
use tokio_postgres::{Client, Error as DbError, Transaction};

use super::{
    days::{DEFAULT_PARTITION, UNSETTLED, clock, daily_partitions, partition_name},
    history::{Cause, CostlyFailure},
    run::{Run, begin_with_timeouts, contention},
};
use crate::Error;

/// The maximum number of rows to move while the outbox table is locked against writers.
const MAX_ROWS_UNDER_LOCK: i64 = 20_000;
/// The number of published or discarded rows to move in one statement. These moves do not block writers.
const CHUNK_ROWS: i64 = 5_000;
/// Writers add rows during a move and its vacuum. Each further pass has less to do, and so leaves fewer of them.
const MAX_PASSES: usize = 5;
/// An attach rewrites an empty default partition that is larger than this, instead of scanning it for each day.
const MAX_SCANNED_BYTES: i64 = 4 << 20;

/// The comment on an unattached table while it may have rows. Any role can read it, unlike the table.
const HAS_ROWS: &str = "Partition maintenance is moving rows of the outbox to this table.";

/// The locks for an attach:
///
/// * The shards are locked first. Otherwise the attach could deadlock with a publisher, which reads the default
///   partition and then updates its rows through the parent table.
/// * The parent table is locked against writers. Otherwise Postgres could route an insert to the default partition, and
///   the insert would fail when the partition for its day is attached.
/// * It is locked against readers too. Otherwise a poll that was planned with the old partitions would miss the moved
///   rows. The watermark, the id at which publishers start reading, could then advance past them.
const ATTACH_LOCKS: &str = "
    set local enable_seqscan = off;
    select from outbox_shard order by shard for update;
    lock table only outbox, outbox_default in access exclusive mode";

/// All columns except `shard`, which is generated.
pub(crate) const COLUMNS: &str = "id, aggregate_id, topic, payload, created_at, published_at, event_id, event_type, \
    source, headers, attempts, last_error, parked_at, discarded_at, held";

/// Adds the partitions for today, for the days ahead, and for the days that have rows in the default partition.
pub(super) async fn create_missing(client: &mut Client, run: &mut Run) -> Result<(), Error> {
    // 1. Create a table for each day without a partition.
    let mut days = missing_days(client, run).await?;
    for day in days.clone() {
        if run.ok_or_postpone(&partition_name(day), create_table(client, day).await)?.is_none() {
            days.remove(&day);
        }
    }
    if days.is_empty() {
        return Ok(());
    }

    // 2. If the default partition has many rows, move most of them to the new tables before step 3 blocks writers.
    let is_small = run.may_lock() && shrink_default_partition(client, run, &days).await?;

    // 3. Attach the tables.
    if is_small {
        attach_as_many_as_possible(client, run, &days).await?;
    }

    // 4. Move the rows of the other tables back, because no query on the outbox would find them.
    days.retain(|day| !run.report.made.contains(&partition_name(*day)));
    move_back(client, run, &days).await
}

/// Fails while some rows are in a table that is not attached yet. No move can start in the rest of the transaction.
pub async fn require_all_rows(client: &Client) -> Result<(), Error> {
    client.batch_execute("select from outbox limit 0").await?;
    let tables = client.query(include_str!("../../sql/commented_tables.sql"), &[&HAS_ROWS]).await?;
    match tables.is_empty() {
        true => Ok(()),
        false => Err(Error::Invalid {
            field: "a running publisher",
            rule: "first finish moving published rows between the outbox's partitions; if that lasts, run its doctor",
        }),
    }
}

async fn missing_days(client: &Client, run: &mut Run) -> Result<BTreeSet<Date>, Error> {
    let today = run.started_at.date();
    let mut days: BTreeSet<Date> =
        (0..=i64::from(run.options.days_ahead)).map(|ahead| today + Duration::days(ahead)).collect();
    for row in client.query(include_str!("../../sql/days_to_attach.sql"), &[]).await? {
        days.insert(row.try_get("day")?);
    }
    let attached = daily_partitions(client).await?;
    days.retain(|day| !attached.contains(&partition_name(*day)));

    for row in client.query(include_str!("../../sql/replicated_days.sql"), &[]).await? {
        let day = row.try_get("day")?;
        if days.remove(&day) {
            let publication: &str = row.try_get("publication")?;
            let reason =
                format!("moving its rows would break the subscribers of the publication {publication}");
            run.postpone(&partition_name(day), Cause::Error, reason);
        }
    }
    Ok(days)
}

/// Creates the table for `day`'s partition, without attaching it. Reuses a table that an earlier run has created but
/// not attached. Fails if any other table has the same name, such as a partition that an operator has detached.
async fn create_table(client: &Client, day: Date) -> Result<(), DbError> {
    let (table, (from, to)) = (partition_name(day), day_range(day));
    // The check constraint lets Postgres attach the table without scanning it. The fillfactor leaves space in each
    // page, so that marking a row as published can be a HOT update (see migration 0010).
    let create = format!(
        "create table if not exists {table} (like outbox including all,
             constraint {table}_day check (created_at >= '{from}' and created_at < '{to}')) with (fillfactor = 48);
         alter table {table} validate constraint {table}_day"
    );
    client.batch_execute(&create).await
}

/// Moves rows of `days` out of the default partition, so that at most [`MAX_ROWS_UNDER_LOCK`] of them remain there.
/// Returns false if more remain, or if they could not be counted.
///
/// The default partition grows large if no partition is attached for days. Its published and discarded rows are moved
/// to their daily tables in chunks. The moved rows are invisible in `outbox` until those tables are attached.
async fn shrink_default_partition(
    client: &mut Client,
    run: &mut Run,
    days: &BTreeSet<Date>,
) -> Result<bool, Error> {
    // Count only the rows of `days`. The rows of other days stay in the default partition, so `attach` does not have to
    // move them while it blocks writers.
    let count = format!(
        "select count(*) as total, count(*) filter (where {UNSETTLED}) as unsettled
           from outbox_default where (created_at at time zone 'UTC')::date = any ($1)"
    );
    let dates: Vec<Date> = days.iter().copied().collect();
    let counts = client.query_one(&count, &[&dates]).await;
    let Some(counts) = run.ok_or_postpone(DEFAULT_PARTITION, counts)? else { return Ok(false) };
    let unsettled: i64 = counts.try_get("unsettled")?;
    if unsettled > MAX_ROWS_UNDER_LOCK {
        let reason = format!("{unsettled} unpublished row(s) are too many to move in one transaction");
        run.postpone(DEFAULT_PARTITION, Cause::UnpublishedRows, reason);
        return Ok(false);
    }

    let remaining = match counts.try_get::<_, i64>("total")? > MAX_ROWS_UNDER_LOCK {
        true => move_most_rows(client, run, &dates).await,
        false => count_quickly(client, run, &dates).await.map(Some),
    };
    let Some(Some(rows)) = run.ok_or_postpone(DEFAULT_PARTITION, remaining)? else { return Ok(false) };
    if rows > MAX_ROWS_UNDER_LOCK {
        run.postpone(DEFAULT_PARTITION, Cause::Error, format!("{rows} row(s) were inserted during the move"));
    }
    Ok(rows <= MAX_ROWS_UNDER_LOCK)
}

/// Returns the number of rows that remain in the default partition, or `None` if the move was postponed.
async fn move_most_rows(client: &mut Client, run: &mut Run, days: &[Date]) -> Result<Option<i64>, DbError> {
    if let Some(failed) = run.history.recent_failed_move(run.started_at) {
        let reason =
            format!("its rows are moved at most once an hour, and the last move failed: {}", failed.reason);
        run.postpone(DEFAULT_PARTITION, Cause::Error, reason);
        return Ok(None);
    }

    // The move is wasted unless the attach gets its locks, so test that first.
    let Some(tx) = run.lock(client, DEFAULT_PARTITION, ATTACH_LOCKS).await? else { return Ok(None) };
    for day in days {
        tx.batch_execute(&mark_rows_sql(*day)).await?;
    }
    tx.commit().await?;
    run.has_hidden_rows = true;

    let mut passes = 0;
    loop {
        for day in days {
            let table = partition_name(*day);
            let moved = move_settled(client, *day, DEFAULT_PARTITION, &table).await;
            run.report.moved += run.ok_or_postpone(&table, moved)?.unwrap_or_default();
        }
        client.batch_execute("vacuum outbox_default").await?;

        passes += 1;
        let remaining = count_quickly(client, run, days).await;
        if passes == MAX_PASSES || remaining.as_ref().is_ok_and(|rows| *rows <= MAX_ROWS_UNDER_LOCK) {
            return remaining.map(Some);
        }
    }
}

/// Counts the default partition's rows of `days`, to test whether `attach` could scan them while it blocks writers.
///
/// The count uses the same planner setting, and a tenth of the timeout. The scan can be slow even if few rows remain,
/// because an old snapshot can keep the deleted rows from being vacuumed.
async fn count_quickly(client: &mut Client, run: &Run, days: &[Date]) -> Result<i64, DbError> {
    let tx =
        begin_with_timeouts(client, run.options.lock_timeout, run.options.statement_timeout / 10).await?;
    tx.batch_execute("set local enable_seqscan = off").await?;

    let sql = "select count(*) from outbox_default where (created_at at time zone 'UTC')::date = any ($1)";
    let rows = tx.query_one(sql, &[&days]).await?.try_get(0)?;
    tx.commit().await?;
    Ok(rows)
}

/// Also finds the rows that an interrupted run has left in the tables of `days`.
async fn move_back(client: &Client, run: &mut Run, days: &BTreeSet<Date>) -> Result<(), Error> {
    let failure = run.report.left.last().map(|(_table, reason)| reason.clone());

    let mut returned = 0;
    for day in days {
        let moved = move_day_back(client, *day).await;
        returned += run.ok_or_postpone(&partition_name(*day), moved)?.unwrap_or_default();
    }

    if returned > 0 && run.has_hidden_rows {
        run.report.moved = run.report.moved.saturating_sub(returned);
        run.history.failed_move =
            Some(CostlyFailure { reason: failure.unwrap_or_default(), at: clock(client).await? });
    }
    Ok(())
}

async fn move_day_back(client: &Client, day: Date) -> Result<u64, DbError> {
    let table = partition_name(day);
    let mut moved = 0;
    if client.query_opt(&format!("select from {table} limit 1"), &[]).await?.is_some() {
        client.batch_execute(&mark_rows_sql(day)).await?;
        // Another reader of the WAL would take the returning rows for new events. They wait for a later attach instead.
        if !client.query(include_str!("../../sql/has_other_reader.sql"), &[]).await?.is_empty() {
            return Ok(0);
        }
        moved = move_settled(client, day, &table, DEFAULT_PARTITION).await?;
    }

    client.batch_execute(&format!("comment on table {table} is null")).await?;
    Ok(moved)
}

fn mark_rows_sql(day: Date) -> String {
    format!("comment on table {} is '{HAS_ROWS}'", partition_name(day))
}

/// Moves the published and discarded rows of `day` from the table `source` to `target`, and returns their number. Each
/// chunk continues at the previous chunk's last id, so that it does not scan the deleted rows again.
async fn move_settled(client: &Client, day: Date, source: &str, target: &str) -> Result<u64, DbError> {
    let (from, to) = day_range(day);
    let move_chunk = format!(
        "with moved as (
             delete from {source}
              where ctid = any (array(
                    select ctid from {source}
                     where id >= $1 and created_at >= $2 and created_at < $3
                       and not ({UNSETTLED})
                     order by id
                     limit $4::bigint))
                -- Postgres checks this again if another session has updated the row meanwhile.
                and not ({UNSETTLED})
             returning {COLUMNS}),
         inserted as (insert into {target} ({COLUMNS}) select {COLUMNS} from moved returning id)
         select count(*) as total, max(id) as last_id from inserted"
    );

    let mut moved = 0;
    let mut last_id = i64::MIN;
    loop {
        let chunk = client.query_one(&move_chunk, &[&last_id, &from, &to, &CHUNK_ROWS]).await?;
        let rows: i64 = chunk.try_get("total")?;
        moved += rows.unsigned_abs();
        // Stop after the first partial chunk. `attach` moves any rows that are published or discarded later.
        if rows < CHUNK_ROWS {
            return Ok(moved);
        }
        last_id = chunk.try_get("last_id")?;
    }
}

async fn attach_as_many_as_possible(
    client: &mut Client,
    run: &mut Run,
    days: &BTreeSet<Date>,
) -> Result<(), DbError> {
    match attach(client, run, days).await {
        // The error was not caused by contention, so one day's table probably cannot be attached. Attach each table
        // separately, so that the other tables are still attached.
        Err(error) if contention(&error).is_none() => {
            for day in days {
                let result = attach(client, run, &[*day].into()).await;
                run.ok_or_postpone(&partition_name(*day), result)?;
            }
        }
        result => drop(run.ok_or_postpone(DEFAULT_PARTITION, result)?),
    }
    Ok(())
}

/// In one transaction, moves each day's remaining rows from the default partition to that day's table, and attaches the
/// table as a partition. It waits for publishers to release their shard locks, so it never moves a row that is about to
/// be marked as published.
async fn attach(client: &mut Client, run: &mut Run, days: &BTreeSet<Date>) -> Result<(), DbError> {
    let Some(tx) = run.lock(client, DEFAULT_PARTITION, ATTACH_LOCKS).await? else { return Ok(()) };

    let mut moved = 0;
    for day in days {
        let (table, (from, to)) = (partition_name(*day), day_range(*day));
        let move_rest = format!(
            "with moved as (
                 delete from outbox_default where created_at >= $1 and created_at < $2 returning {COLUMNS})
             insert into {table} ({COLUMNS}) select {COLUMNS} from moved"
        );
        moved += tx.execute(&move_rest, &[&from, &to]).await?;
    }
    remove_empty_pages(&tx).await?;
    for day in days {
        let (table, (from, to)) = (partition_name(*day), day_range(*day));
        tx.batch_execute(&format!(
            "alter table outbox attach partition {table} for values from ('{from}') to ('{to}');
             alter table {table} drop constraint {table}_day;
             comment on table {table} is null"
        ))
        .await?;
    }
    tx.commit().await?;

    run.report.made.extend(days.iter().copied().map(partition_name));
    run.report.moved += moved;
    Ok(())
}

/// Shrinks an empty default partition, because attaching a table scans all its pages for rows of the new range.
///
/// `TRUNCATE` would also empty it for older snapshots, so a dump that has just started would lack the moved rows.
/// `CLUSTER` keeps the deleted rows that a snapshot can still see. It finds them through the primary key, and does not
/// read the empty pages.
async fn remove_empty_pages(tx: &Transaction<'_>) -> Result<(), DbError> {
    let primary_key = "
        select quote_ident(relname) as name from pg_index join pg_class on oid = indexrelid
         where indrelid = 'outbox_default'::regclass and indisprimary
           and pg_relation_size(indrelid) > $1 and not exists (select from outbox_default)";
    let Some(index) = tx.query_opt(primary_key, &[&MAX_SCANNED_BYTES]).await? else { return Ok(()) };

    let index: &str = index.try_get("name")?;
    tx.batch_execute(&format!(
        "cluster outbox_default using {index}; alter table outbox_default set without cluster"
    ))
    .await
}

/// Returns the start of `day` and the start of the next day, in UTC.
fn day_range(day: Date) -> (OffsetDateTime, OffsetDateTime) {
    let start = day.midnight().assume_utc();
    (start, start + Duration::DAY)
}
