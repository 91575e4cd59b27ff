//! Partitions by day, and rows out of the default partition.

use std::collections::BTreeSet;

use time::{Date, Duration};
use tokio_postgres::{Client, Error as DbError};

use super::{Kept, UNSETTLED, Upkeep, begin, bounded, contention, name, or_left};
use crate::Error;

/// So many rows are moved while nobody can write.
const AT_ONCE: i64 = 20_000;
const CHUNK: i64 = 5_000;

const DEFAULT: &str = "outbox_default";

/// All columns but `shard`, which is generated.
const COLUMNS: &str = "id, aggregate_id, topic, payload, created_at, published_at, event_id, event_type, source, \
                       headers, attempts, last_error, parked_at, discarded_at, held";

pub(super) async fn make(client: &mut Client, upkeep: Upkeep, kept: &mut Kept) -> Result<(), Error> {
    let today: Date = client.query_one("select (now() at time zone 'UTC')::date", &[]).await?.try_get(0)?;
    let mut days: BTreeSet<Date> = BTreeSet::new();
    for row in client.query(include_str!("../../sql/days_to_attach.sql"), &[]).await? {
        days.insert(row.try_get(0)?);
    }
    days.extend((0..=i64::from(upkeep.days_ahead)).map(|ahead| today + Duration::days(ahead)));
    let mut there: BTreeSet<String> = BTreeSet::new();
    for row in client.query(include_str!("../../sql/partitions.sql"), &[]).await? {
        there.insert(row.try_get(0)?);
    }
    days.retain(|day| !there.contains(&name(*day)));
    for day in days.clone() {
        if or_left(create(client, day).await, &name(day), kept)?.is_none() {
            days.remove(&day);
        }
    }
    if days.is_empty() || !is_nearly_empty(client, upkeep, &days, kept).await? {
        return Ok(());
    }
    match attach(client, upkeep, &days, kept).await {
        // Find the day that is at fault, and attach the others.
        Err(error) if contention(&error).is_none() => {
            for day in days {
                or_left(attach(client, upkeep, &[day].into(), kept).await, &name(day), kept)?;
            }
        }
        attached => drop(or_left(attached, DEFAULT, kept)?),
    }
    Ok(())
}

/// Fails if a table of that name exists that partition maintenance did not create, such as a detached partition.
async fn create(client: &Client, day: Date) -> Result<(), DbError> {
    let (table, from) = (name(day), begin(day));
    let to = from + Duration::DAY;
    // With the rule as a check, attaching need not read the rows. Each row's second version has its place beside the
    // first: see migration 0010.
    let create = format!(
        "create table if not exists {table} (like outbox including all,
             constraint {table}_day check (created_at >= '{from}' and created_at < '{to}')) with (fillfactor = 48);
         alter table {table} validate constraint {table}_day"
    );
    client.batch_execute(&create).await
}

/// Whether the default partition has so little that it can be moved while everybody waits. Where no publisher was there
/// for days it has much: when that is published, it goes to its days in chunks. Until they are attached it cannot be
/// seen.
async fn is_nearly_empty(
    client: &mut Client,
    upkeep: Upkeep,
    days: &BTreeSet<Date>,
    kept: &mut Kept,
) -> Result<bool, Error> {
    // The rows of a day that cannot be attached stay where they are, and do not count.
    let of_days = "from outbox_default where (created_at at time zone 'UTC')::date = any ($1)";
    let count = format!("select count(*), count(*) filter (where {UNSETTLED}) {of_days}");
    let dates: Vec<Date> = days.iter().copied().collect();
    let counted = client.query_one(&count, &[&dates]).await;
    let Some(counted) = or_left(counted, DEFAULT, kept)? else { return Ok(false) };
    let (mut rows, unsettled): (i64, i64) = (counted.try_get(0)?, counted.try_get(1)?);
    if unsettled > AT_ONCE {
        let why = format!("{unsettled} unpublished row(s) are too many to move in one transaction");
        kept.left.push((DEFAULT.to_owned(), why));
        return Ok(false);
    }
    if rows > AT_ONCE {
        for day in days {
            kept.moved += or_left(move_settled(client, *day).await, &name(*day), kept)?.unwrap_or_default();
        }
        client.batch_execute("vacuum outbox_default").await?;
    }
    // Counted as they will be looked for under the lock: an old snapshot keeps what has gone, and that is passed, too.
    let quick = Upkeep { statement_timeout: upkeep.statement_timeout / 10, ..upkeep };
    let tx = bounded(client, quick).await?;
    let counted = async {
        tx.batch_execute("set local enable_seqscan = off").await?;
        rows = tx.query_one(&format!("select count(*) {of_days}"), &[&dates]).await?.try_get(0)?;
        tx.commit().await
    };
    if or_left(counted.await, DEFAULT, kept)?.is_none() {
        return Ok(false);
    }
    if rows > AT_ONCE {
        kept.left.push((DEFAULT.to_owned(), format!("{rows} row(s) were inserted during the move")));
    }
    Ok(rows <= AT_ONCE)
}

/// Moves the rows of a day that nobody changes any more, in the order of their ids: who began anew for each chunk would
/// pass all that went before.
async fn move_settled(client: &Client, day: Date) -> Result<u64, DbError> {
    let (table, from) = (name(day), begin(day));
    let chunk = format!(
        "with moved as (
             delete from outbox_default
              where ctid = any (array(
                    select ctid from outbox_default
                     where id > $1 and created_at >= $2 and created_at < $3
                       and not ({UNSETTLED})
                     order by id
                     limit $4::bigint))
                -- Asked again of a row that somebody changes meanwhile.
                and not ({UNSETTLED})
             returning {COLUMNS}),
         there as (insert into {table} ({COLUMNS}) select {COLUMNS} from moved returning id)
         select count(*), max(id) from there"
    );
    let (mut moved, mut last) = (0, 0_i64);
    loop {
        let row = client.query_one(&chunk, &[&last, &from, &(from + Duration::DAY), &CHUNK]).await?;
        let rows: i64 = row.try_get(0)?;
        moved += rows.unsigned_abs();
        // What comes meanwhile is left to the next run.
        if rows < CHUNK {
            return Ok(moved);
        }
        last = row.try_get(1)?;
    }
}

/// The rest of the rows, and the partitions themselves, at once. Publishers that hold a claim are waited for, so no row
/// is moved that somebody is about to mark.
async fn attach(
    client: &mut Client,
    upkeep: Upkeep,
    days: &BTreeSet<Date>,
    kept: &mut Kept,
) -> Result<(), DbError> {
    let tx = bounded(client, upkeep).await?;
    // The shards first: a claim that has read the default partition and marks in the parent, and this, would wait for
    // each other. The parent too, against writers: one that has chosen the default partition already would fail once
    // the day has a partition of its own. Readers must wait at the parent too. A poll that was planned with the old
    // partitions would miss the moved rows, and the watermark could pass them.
    tx.batch_execute(
        "set local enable_seqscan = off;
         select from outbox_shard order by shard for update;
         lock table only outbox in access exclusive mode;
         lock table outbox_default in access exclusive mode",
    )
    .await?;
    let mut moved = 0;
    for day in days {
        let rest = format!(
            "with moved as (
                 delete from outbox_default where created_at >= $1 and created_at < $2 returning {COLUMNS})
             insert into {} ({COLUMNS}) select {COLUMNS} from moved",
            name(*day)
        );
        moved += tx.execute(&rest, &[&begin(*day), &(begin(*day) + Duration::DAY)]).await?;
    }
    // Attaching reads all of the default partition, whose rows could be of that day, and the room of those that have
    // gone.
    if !tx.query_one("select exists (select from outbox_default)", &[]).await?.try_get::<_, bool>(0)? {
        tx.batch_execute("truncate outbox_default").await?;
    }
    for day in days {
        let (table, from, to) = (name(*day), begin(*day), begin(*day) + Duration::DAY);
        tx.batch_execute(&format!(
            "alter table outbox attach partition {table} for values from ('{from}') to ('{to}');
             alter table {table} drop constraint {table}_day"
        ))
        .await?;
    }
    tx.commit().await?;
    kept.made.extend(days.iter().copied().map(name));
    kept.moved += moved;
    Ok(())
}
