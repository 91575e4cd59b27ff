//! A **hold** is a row of `dead_letter_waits`. It blocks the later records of a dead letter's aggregate.
//!
//! An **old hold** is one whose topic has since been deleted and created again. It must come before every record of
//! the new topic, whose offsets start at 0 again. Each recreation therefore subtracts `SHIFT` from the offsets of the
//! topic's holds. An old hold blocks its key in every partition, because their number may have changed.

use events::Place;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, QueryResult, Statement, Value};

use crate::{Error, encoding::StoredTexts};

/// Exceeds every real offset, and leaves room for 9,000 recreations.
pub(crate) const SHIFT: i64 = 1_000_000_000_000_000;

/// Where a record stands among the records of its key. The derived order suits one generation of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rank {
    /// The partition count in the record's `outbox-after` header, or 0. It grows whenever the key moves.
    pub partition_count: i32,
    /// The partition in which the record was first published.
    pub partition: i32,
    /// The record's original offset, which is negative in an old hold.
    pub offset: i64,
}

impl Rank {
    /// The rank of the record whose original position is `first_place`.
    #[must_use]
    pub fn new(first_place: &Place, partition_count: i32) -> Self {
        Self { partition_count, partition: first_place.partition, offset: first_place.offset }
    }

    /// Whether this record must be applied before `other`. Two partitions with the same count have no order.
    #[must_use]
    pub fn precedes(self, other: Self) -> bool {
        if self.generation() != other.generation() {
            self.generation() < other.generation()
        } else if self.partition == other.partition {
            self.offset < other.offset
        } else {
            self.partition_count < other.partition_count
        }
    }

    /// 0 for the present topic, and less for a deleted one.
    pub(crate) fn generation(self) -> i64 {
        self.offset.div_euclid(SHIFT)
    }

    pub(crate) fn of_row(row: &QueryResult) -> Result<Self, DbErr> {
        Ok(Self {
            partition_count: row.try_get("", "partition_count")?,
            partition: row.try_get("", "partition")?,
            offset: row.try_get("", "record_offset")?,
        })
    }
}

/// Records that `consumer` dead-lettered the record whose original position is `first_place`. `redriven_from` and
/// `partition_count` are the same as in [`Arrival`](crate::Arrival).
///
/// Later records of `aggregate_id` are blocked until this record is applied or [discarded](crate::decisions).
/// A repeated call changes nothing. A record without an aggregate id blocks nothing.
pub async fn record_dead_letter(
    db: &impl ConnectionTrait,
    consumer: &str,
    aggregate_id: Option<&str>,
    first_place: &Place,
    redriven_from: Option<&Place>,
    partition_count: i32,
    outbox_id: Option<i64>,
) -> Result<(), Error> {
    let Some(aggregate_id) = aggregate_id else { return Ok(()) };
    let values: [Value; 9] = [
        consumer.into(),
        first_place.topic.as_str().into(),
        aggregate_id.as_bytes().into(),
        first_place.partition.into(),
        first_place.offset.into(),
        outbox_id.into(),
        redriven_from.map(|place| place.offset).into(),
        SHIFT.into(),
        partition_count.into(),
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
        insert into dead_letter_waits
               (consumer, topic, aggregate_id, partition, record_offset, partition_count, outbox_id, since)
        select consumer, topic, aggregate_id, partition, record_offset - $3::bigint, partition_count, outbox_id, since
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

/// Returns the first `limit` holds of `aggregates` whose records `group` has read, each with its aggregate. `last` is
/// the latest record that the caller has read in its own partition.
pub async fn held_records(
    db: &DatabaseConnection,
    consumer: &str,
    group: &str,
    aggregates: &[String],
    last: &Place,
    limit: i64,
) -> Result<Vec<(Rank, String)>, DbErr> {
    let texts = StoredTexts::read(db, aggregates.iter().map(String::as_str).collect()).await?;
    let stored: Vec<String> = aggregates.iter().map(|aggregate| texts.of(aggregate)).collect();

    let sql = include_str!("../sql/held_records.sql");
    let values: [Value; 7] = [
        consumer.into(),
        group.into(),
        stored.into(),
        last.topic.as_str().into(),
        last.partition.into(),
        last.offset.into(),
        limit.into(),
    ];
    let rows = db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;

    let mut held = Vec::new();
    for row in rows {
        let index: i32 = row.try_get("", "index")?;
        held.push((Rank::of_row(&row)?, aggregates[index as usize].clone()));
    }
    Ok(held)
}
