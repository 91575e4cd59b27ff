//! Old partitions dropped.
//!
//! First locked, *then* looked at in a statement of its own: whoever looks first and locks later loses an event that is
//! committed in between.

use std::time::Duration;

use time::{OffsetDateTime, UtcOffset};
use tokio_postgres::Client;

use super::{Kept, UNSETTLED, Upkeep, bounded, name, or_left};
use crate::{Error, connection::configure_session};

/// An index for each day that is over: see [`unsettled`].
pub(super) async fn seal(client: &Client, upkeep: Upkeep, kept: &mut Kept) -> Result<(), Error> {
    let today: OffsetDateTime = client.query_one("select clock_timestamp()", &[]).await?.try_get(0)?;
    let yesterday = name((today - time::Duration::DAY).to_offset(UtcOffset::UTC).date());
    for row in client.query(include_str!("../../sql/partitions.sql"), &[]).await? {
        let table: String = row.try_get(0)?;
        if table < yesterday {
            or_left(unsettled(client, upkeep, &table).await, &table, kept)?;
        }
    }
    Ok(())
}

/// An index of the rows that are not settled: with it what is left of a day is found without reading all of it. Not
/// before the day is over, since marks would pay for it.
async fn unsettled(client: &Client, upkeep: Upkeep, table: &str) -> Result<(), tokio_postgres::Error> {
    index(client, upkeep, table, "unsettled", &format!("(id) where {UNSETTLED}")).await
}

pub(super) async fn prune(
    client: &mut Client,
    upkeep: Upkeep,
    retention: Duration,
    kept: &mut Kept,
) -> Result<(), Error> {
    let now: OffsetDateTime = client.query_one("select clock_timestamp()", &[]).await?.try_get(0)?;
    let before = now - retention;
    for row in client.query(include_str!("../../sql/partitions.sql"), &[]).await? {
        let table: String = row.try_get(0)?;
        // Its day must have ended before that time too.
        if table < name(before.to_offset(UtcOffset::UTC).date())
            && let Some(Some(rows)) = or_left(prune_one(client, upkeep, &table, before).await, &table, kept)?
        {
            kept.pruned.push((table, rows));
        }
    }
    Ok(())
}

/// The column is read through JSON, because a publisher may run before the migration that adds it.
async fn has_adopted_rows(client: &Client, table: &str) -> Result<bool, tokio_postgres::Error> {
    let sql = format!(
        "select from outbox_control c
          where (to_jsonb(c) ->> 'keep_through_id')::bigint >= (select min(id) from {table})"
    );
    Ok(client.query_opt(&sql, &[]).await?.is_some())
}

fn none_is_unsettled(table: &str) -> String {
    format!("select not exists (select from {table} where {UNSETTLED})")
}

/// How many rows there are, if all of them were settled before that time. Without a lock, so it may take its time; what
/// comes later is settled later, which the look under the lock finds.
async fn settled_rows(
    client: &Client,
    table: &str,
    before: OffsetDateTime,
) -> Result<Option<i64>, tokio_postgres::Error> {
    if !client.query_one(&none_is_unsettled(table), &[]).await?.try_get::<_, bool>(0)? {
        return Ok(None);
    }
    let count = format!(
        "select count(*), count(*) filter (where coalesce(published_at, discarded_at) < $1) from {table}"
    );
    let counted = client.query_one(&count, &[&before]).await?;
    let (rows, settled): (i64, i64) = (counted.try_get(0)?, counted.try_get(1)?);
    Ok((rows == settled).then_some(rows))
}

/// Small indexes over a table that is written no more, made without blocking writers; for the look under the lock, too.
async fn index(
    client: &Client,
    upkeep: Upkeep,
    table: &str,
    suffix: &str,
    what: &str,
) -> Result<(), tokio_postgres::Error> {
    let valid = "select indisvalid from pg_index where indexrelid = to_regclass($1)";
    let name = format!("{table}_{suffix}");
    let valid: Option<bool> = match client.query_opt(valid, &[&name]).await? {
        Some(row) => Some(row.try_get(0)?),
        None => None,
    };
    let made = async {
        if valid == Some(false) {
            // An earlier run gave up in the middle.
            let timeout = upkeep.lock_timeout.as_millis();
            client.batch_execute(&format!("set local lock_timeout = {timeout}; drop index {name}")).await?;
        }
        // Nobody waits for this, but it does for every query that began before, to whatever table.
        configure_session(client, "set lock_timeout = '5min'").await?;
        client.batch_execute(&format!("create index concurrently {name} on {table} {what}")).await
    };
    let made = if valid == Some(true) { Ok(()) } else { made.await };
    configure_session(client, "set lock_timeout = 0").await?;
    made
}

/// Drops `table` if all its rows were settled `before` that time, and then returns their number.
async fn prune_one(
    client: &mut Client,
    upkeep: Upkeep,
    table: &str,
    before: OffsetDateTime,
) -> Result<Option<i64>, tokio_postgres::Error> {
    if has_adopted_rows(client, table).await? {
        return Ok(None);
    }
    let Some(rows) = settled_rows(client, table, before).await? else { return Ok(None) };
    unsettled(client, upkeep, table).await?;
    index(client, upkeep, table, "settled", "using brin (published_at, discarded_at)").await?;

    let tx = bounded(client, upkeep).await?;
    // The parent first, as everybody else does; dropping a partition needs it.
    tx.batch_execute(&format!(
        "set local enable_seqscan = off;
         lock table only outbox in access exclusive mode;
         lock table {table} in access exclusive mode"
    ))
    .await?;
    // Each by an index: this is the time in which everybody waits.
    let look = format!(
        "{}
            and not exists (select from {table} where published_at >= $1)
            and not exists (select from {table} where discarded_at >= $1)",
        none_is_unsettled(table)
    );
    if !tx.query_one(&look, &[&before]).await?.try_get::<_, bool>(0)? {
        return Ok(None);
    }
    tx.batch_execute(&format!("drop table {table}")).await?;
    tx.execute("insert into outbox_prunes (partition, rows) values ($1, $2)", &[&table, &rows]).await?;
    tx.commit().await?;
    Ok(Some(rows))
}
