//! A **hold** is a row of `dead_letter_waits`. It blocks the later records of a dead letter's aggregate.
//!
//! An **old hold** is one whose topic has since been deleted and created again. It must come before every record of
//! the new topic, whose offsets start at 0 again. Each recreation therefore subtracts `SHIFT` from the offsets of the
//! topic's holds. An old hold blocks its key in every partition, because their number may have changed.

use std::collections::BTreeMap;

use events::Place;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement, Value};

use crate::{Error, encoding::StoredTexts};

/// Exceeds every real offset, and leaves room for 9,000 recreations.
pub(crate) const SHIFT: i64 = 1_000_000_000_000_000;

/// Records that `consumer` dead-lettered the record whose original position is `first_place`. `redriven_from` is the
/// same as in [`Arrival`](crate::Arrival).
///
/// Later records of `aggregate_id` are blocked until this record is applied or [discarded](crate::decisions).
/// A repeated call changes nothing. A record without an aggregate id blocks nothing.
pub async fn record_dead_letter(
    db: &impl ConnectionTrait,
    consumer: &str,
    aggregate_id: Option<&str>,
    first_place: &Place,
    redriven_from: Option<&Place>,
    outbox_id: Option<i64>,
) -> Result<(), Error> {
    let Some(aggregate_id) = aggregate_id else { return Ok(()) };
    let values: [Value; 8] = [
        consumer.into(),
        first_place.topic.as_str().into(),
        aggregate_id.as_bytes().into(),
        first_place.partition.into(),
        first_place.offset.into(),
        outbox_id.into(),
        redriven_from.map(|place| place.offset).into(),
        SHIFT.into(),
    ];
    let sql = include_str!("../sql/record_dead_letter.sql");
    let insert = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
    db.execute_raw(insert).await.map(drop).map_err(Error::Waits)
}

/// The offset that a hold's record had in its own topic.
#[must_use]
pub fn original_offset(stored: i64) -> i64 {
    stored.rem_euclid(SHIFT)
}

/// Turns all holds in `topic` into old holds.
pub async fn make_holds_old(tx: &impl ConnectionTrait, consumer: &str, topic: &str) -> Result<(), DbErr> {
    // An update could give a row the primary key of a row that is not updated yet.
    let sql = "
        with moved as (delete from dead_letter_waits where consumer = $1 and topic = $2 returning *)
        insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset, outbox_id, since)
        select consumer, topic, aggregate_id, partition, record_offset - $3::bigint, outbox_id, since
          from moved order by record_offset";
    let values: [Value; 3] = [consumer.into(), topic.into(), SHIFT.into()];
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await.map(drop)
}

/// Whether this role may store ids, but lacks a privilege on `dead_letter_waits`. A role without any grant may be
/// waiting for a restore to end, so it does not count.
pub async fn is_denied_holds(db: &DatabaseConnection) -> Result<bool, DbErr> {
    let sql = "select from unnest('{select, insert, update, delete}'::text[]) privilege
                where has_table_privilege(to_regclass('processed_outbox_ids'), 'insert')
                  and not has_table_privilege(to_regclass('dead_letter_waits'), privilege)";
    Ok(db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await?.is_some())
}

/// Returns the first `limit` dead letters of `aggregates` in the partition of `last`, up to and including `last`.
/// The result maps each original offset to its aggregate.
pub async fn held_offsets(
    db: &DatabaseConnection,
    consumer: &str,
    aggregates: Vec<String>,
    last: &Place,
    limit: i64,
) -> Result<BTreeMap<i64, String>, DbErr> {
    let texts = StoredTexts::read(db, aggregates.iter().map(String::as_str).collect()).await?;
    let stored: Vec<String> = aggregates.iter().map(|aggregate| texts.of(aggregate)).collect();

    let sql = "select record_offset, array_position($2::text[], aggregate_id) - 1 as index
                 from dead_letter_waits
                where consumer = $1 and aggregate_id = any ($2::text[])
                  and topic = $3 and partition = $4 and record_offset between 0 and $5
                order by record_offset limit $6";
    let values: [Value; 6] = [
        consumer.into(),
        stored.into(),
        last.topic.as_str().into(),
        last.partition.into(),
        last.offset.into(),
        limit.into(),
    ];
    let rows = db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;

    let mut held = BTreeMap::new();
    for row in rows {
        let index: i32 = row.try_get("", "index")?;
        held.insert(row.try_get("", "record_offset")?, aggregates[index as usize].clone());
    }
    Ok(held)
}
