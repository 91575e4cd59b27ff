//! Keeps a key held when its topic is recreated.
//!
//! An **old hold** is a row of `dead_letter_waits` whose record was in the deleted topic. It must come before every
//! record of the new topic, whose offsets start at 0 again. Each recreation therefore subtracts [`SHIFT`] from the
//! offsets of the topic's holds. An old hold blocks its key in every partition, because their number may have changed.

use std::collections::BTreeMap;

use events::Place;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, FromQueryResult, Statement, TransactionTrait,
    Value,
};

use crate::encoding::{Escapes, escape_text};

/// Exceeds every real offset, and leaves room for 9,000 recreations.
pub(crate) const SHIFT: i64 = 1_000_000_000_000_000;

/// The offset that a hold's record had in its own topic.
#[must_use]
pub fn original_offset(stored: i64) -> i64 {
    stored.rem_euclid(SHIFT)
}

/// Makes old holds of all holds in `topic`.
pub async fn make_holds_old(tx: &impl ConnectionTrait, consumer: &str, topic: &str) -> Result<(), DbErr> {
    // An update could move a row onto the key of one that it has not moved yet.
    let sql = "
        with moved as (delete from dead_letter_waits where consumer = $1 and topic = $2 returning *)
        insert into dead_letter_waits (consumer, topic, aggregate_id, partition, record_offset, outbox_id, since)
        select consumer, topic, aggregate_id, partition, record_offset - $3::bigint, outbox_id, since
          from moved order by record_offset";
    let values: [Value; 3] = [consumer.into(), topic.into(), SHIFT.into()];
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await.map(drop)
}

/// One consumer's old holds.
#[derive(Default)]
pub struct OldHolds(Vec<OldHold>);

#[derive(FromQueryResult)]
struct OldHold {
    topic: String,
    aggregate_id: String,
    partition: i32,
    record_offset: i64,
    outbox_id: Option<i64>,
}

impl OldHolds {
    /// Reads them from `dead_letter_waits`.
    pub async fn read(db: &impl ConnectionTrait, consumer: &str) -> Result<Self, DbErr> {
        let sql = "select topic, aggregate_id, partition, record_offset, outbox_id from dead_letter_waits
                    where consumer = $1 and record_offset < 0 order by record_offset";
        let values: [Value; 1] = [consumer.into()];
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        OldHold::find_by_statement(statement).all(db).await.map(Self)
    }

    /// Returns the position of a redriven record's own old hold, which then stands for the record's original position.
    /// An `outbox_id` of 0 is unknown.
    #[must_use]
    pub fn find(&self, redriven_from: &Place, aggregate: &str, outbox_id: i64) -> Option<Place> {
        let hold = self.0.iter().find(|hold| {
            original_offset(hold.record_offset) == redriven_from.offset
                && hold.partition == redriven_from.partition
                && hold.topic == redriven_from.topic
                && (hold.aggregate_id == aggregate || hold.aggregate_id == escape_text(aggregate))
                && hold.outbox_id.is_none_or(|held| outbox_id == 0 || held == outbox_id)
        })?;
        Some(Place { offset: hold.record_offset, ..redriven_from.clone() })
    }
}

/// Whether this role may store ids, but lacks a privilege on `dead_letter_waits`. A role without any grant may be
/// waiting for a restore to end, so it does not count.
///
/// # Errors
/// Returns an error if the query fails.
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
    let tx = db.begin().await?;
    let texts: Vec<&str> = aggregates.iter().map(String::as_str).collect();
    let escapes = Escapes::find(&tx, texts).await?;
    let stored: Vec<String> = aggregates.iter().map(|aggregate| escapes.stored(aggregate)).collect();

    let sql =
        "select record_offset, array_position($2::text[], aggregate_id) - 1 as index from dead_letter_waits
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
    let rows = tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    tx.commit().await?;

    let mut held = BTreeMap::new();
    for row in rows {
        let index: i32 = row.try_get("", "index")?;
        held.insert(row.try_get("", "record_offset")?, aggregates[index as usize].clone());
    }
    Ok(held)
}
