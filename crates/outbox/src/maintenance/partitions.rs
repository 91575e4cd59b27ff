//! Creates the daily partitions, and moves their rows out of the default partition.

use std::collections::BTreeSet;

use time::{Date, Duration, OffsetDateTime};
use tokio_postgres::{Client, Error as DbError};

use super::{
    MaintenanceOptions, MaintenanceReport, UNSETTLED, begin_with_timeouts, contention, daily_partitions,
    partition_name,
};
use crate::Error;

/// The maximum number of rows to move while the outbox table is locked against writers.
const MAX_ROWS_UNDER_LOCK: i64 = 20_000;
/// The number of published or discarded rows to move in one statement. These moves do not block writers.
const CHUNK_ROWS: i64 = 5_000;

const DEFAULT_PARTITION: &str = "outbox_default";

/// All columns except `shard`, which is generated.
pub(crate) const COLUMNS: &str = "id, aggregate_id, topic, payload, created_at, published_at, event_id, event_type, \
    source, headers, attempts, last_error, parked_at, discarded_at, held";

/// Adds the partitions for today, for the days ahead, and for the days that have rows in the default partition.
pub(super) async fn create_missing(
    client: &mut Client,
    options: MaintenanceOptions,
    report: &mut MaintenanceReport,
) -> Result<(), Error> {
    // 1. Find the days without a partition.
    let today: Date = client.query_one("select (now() at time zone 'UTC')::date", &[]).await?.try_get(0)?;
    let mut days: BTreeSet<Date> = BTreeSet::new();
    for row in client.query(include_str!("../../sql/days_to_attach.sql"), &[]).await? {
        days.insert(row.try_get("day")?);
    }
    days.extend((0..=i64::from(options.days_ahead)).map(|ahead| today + Duration::days(ahead)));
    let attached = daily_partitions(client).await?;
    days.retain(|day| !attached.contains(&partition_name(*day)));
    for row in client.query(include_str!("../../sql/replicated_days.sql"), &[]).await? {
        let day = row.try_get("day")?;
        if days.remove(&day) {
            let publication: &str = row.try_get("publication")?;
            let reason =
                format!("moving its rows would break the subscribers of the publication {publication}");
            report.left.push((partition_name(day), reason));
        }
    }

    // 2. Create a table for each of these days. If the default partition has many rows, move most of them to the new
    //    tables now, before step 3 blocks writers.
    for day in days.clone() {
        if report.ok_or_postpone(&partition_name(day), create_table(client, day).await)?.is_none() {
            days.remove(&day);
        }
    }
    if days.is_empty() || !shrink_default_partition(client, options, &days, report).await? {
        return Ok(());
    }

    // 3. Attach the tables.
    match attach(client, options, &days, report).await {
        // The error was not caused by contention, so one day's table probably cannot be attached. Attach each table
        // separately, so that the other tables are still attached.
        Err(error) if contention(&error).is_none() => {
            for day in days {
                let result = attach(client, options, &[day].into(), report).await;
                report.ok_or_postpone(&partition_name(day), result)?;
            }
        }
        result => drop(report.ok_or_postpone(DEFAULT_PARTITION, result)?),
    }
    Ok(())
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
/// The default partition grows large if no publisher runs for days. Its published and discarded rows are moved to their
/// daily tables in chunks. The moved rows are invisible in `outbox` until those tables are attached.
async fn shrink_default_partition(
    client: &mut Client,
    options: MaintenanceOptions,
    days: &BTreeSet<Date>,
    report: &mut MaintenanceReport,
) -> Result<bool, Error> {
    // Count only the rows of `days`. The rows of other days stay in the default partition, so `attach` does not have to
    // move them while it blocks writers.
    let count = format!(
        "select count(*) as total, count(*) filter (where {UNSETTLED}) as unsettled
           from outbox_default where (created_at at time zone 'UTC')::date = any ($1)"
    );
    let dates: Vec<Date> = days.iter().copied().collect();
    let counts = client.query_one(&count, &[&dates]).await;
    let Some(counts) = report.ok_or_postpone(DEFAULT_PARTITION, counts)? else { return Ok(false) };
    let (total, unsettled): (i64, i64) = (counts.try_get("total")?, counts.try_get("unsettled")?);
    if unsettled > MAX_ROWS_UNDER_LOCK {
        let reason = format!("{unsettled} unpublished row(s) are too many to move in one transaction");
        report.left.push((DEFAULT_PARTITION.to_owned(), reason));
        return Ok(false);
    }
    if total > MAX_ROWS_UNDER_LOCK {
        for day in days {
            let moved = report.ok_or_postpone(&partition_name(*day), move_settled(client, *day).await)?;
            report.moved += moved.unwrap_or_default();
        }
        client.batch_execute("vacuum outbox_default").await?;
    }

    // `attach` scans the default partition while it blocks writers. Test whether that scan will be fast enough, by
    // counting the rows again. The count uses the same planner setting, and a tenth of the timeout. The scan can be
    // slow even if few rows remain, because an old snapshot can keep the deleted rows from being vacuumed.
    let trial = MaintenanceOptions { statement_timeout: options.statement_timeout / 10, ..options };
    let tx = begin_with_timeouts(client, trial).await?;
    let recount = async {
        tx.batch_execute("set local enable_seqscan = off").await?;
        let sql =
            "select count(*) from outbox_default where (created_at at time zone 'UTC')::date = any ($1)";
        let rows: i64 = tx.query_one(sql, &[&dates]).await?.try_get(0)?;
        tx.commit().await.map(|()| rows)
    };
    let Some(rows) = report.ok_or_postpone(DEFAULT_PARTITION, recount.await)? else { return Ok(false) };
    if rows > MAX_ROWS_UNDER_LOCK {
        let reason = format!("{rows} row(s) were inserted during the move");
        report.left.push((DEFAULT_PARTITION.to_owned(), reason));
    }
    Ok(rows <= MAX_ROWS_UNDER_LOCK)
}

/// Moves the published and discarded rows of `day` from the default partition to the day's table, and returns their
/// number. Each chunk continues after the previous chunk's last id, so that it does not scan the deleted rows again.
async fn move_settled(client: &Client, day: Date) -> Result<u64, DbError> {
    let (table, (from, to)) = (partition_name(day), day_range(day));
    let move_chunk = format!(
        "with moved as (
             delete from outbox_default
              where ctid = any (array(
                    select ctid from outbox_default
                     where id > $1 and created_at >= $2 and created_at < $3
                       and not ({UNSETTLED})
                     order by id
                     limit $4::bigint))
                -- Postgres checks this again if another session has updated the row meanwhile.
                and not ({UNSETTLED})
             returning {COLUMNS}),
         inserted as (insert into {table} ({COLUMNS}) select {COLUMNS} from moved returning id)
         select count(*) as total, max(id) as last_id from inserted"
    );
    let (mut moved, mut last_id) = (0, 0_i64);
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

/// In one transaction, moves each day's remaining rows from the default partition to that day's table, and attaches the
/// table as a partition. It waits for publishers to release their shard locks, so it never moves a row that is about to
/// be marked as published.
async fn attach(
    client: &mut Client,
    options: MaintenanceOptions,
    days: &BTreeSet<Date>,
    report: &mut MaintenanceReport,
) -> Result<(), DbError> {
    let tx = begin_with_timeouts(client, options).await?;
    // Lock the shards first. Otherwise this transaction could deadlock with a publisher, which reads the default
    // partition and then updates its rows through the parent table.
    // Lock the parent table against writers. Otherwise Postgres could route an insert to the default partition, and the
    // insert would fail when the partition for its day is attached.
    // Lock the parent table against readers too. Otherwise a poll that was planned with the old partitions would miss
    // the moved rows. The watermark, the id at which publishers start reading, could then advance past them.
    tx.batch_execute(
        "set local enable_seqscan = off;
         select from outbox_shard order by shard for update;
         lock table only outbox in access exclusive mode;
         lock table outbox_default in access exclusive mode",
    )
    .await?;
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
    // Attaching scans the whole default partition for rows of the new range, including the pages of deleted rows.
    // Truncating an empty default partition removes those pages.
    if !tx.query_one("select exists (select from outbox_default)", &[]).await?.try_get::<_, bool>(0)? {
        tx.batch_execute("truncate outbox_default").await?;
    }
    for day in days {
        let (table, (from, to)) = (partition_name(*day), day_range(*day));
        tx.batch_execute(&format!(
            "alter table outbox attach partition {table} for values from ('{from}') to ('{to}');
             alter table {table} drop constraint {table}_day"
        ))
        .await?;
    }
    tx.commit().await?;
    report.made.extend(days.iter().copied().map(partition_name));
    report.moved += moved;
    Ok(())
}

/// Returns the start of `day` and the start of the next day, in UTC.
fn day_range(day: Date) -> (OffsetDateTime, OffsetDateTime) {
    let start = day.midnight().assume_utc();
    (start, start + Duration::DAY)
}
