//! Keeps a key held when its topic is recreated.
//!
//! An **old hold** is a row of `dead_letter_waits` whose record was in the deleted topic. It must come before every
//! record of the new topic, whose offsets start at 0 again. Each recreation therefore subtracts [`SHIFT`] from the
//! offsets of the topic's holds. An old hold blocks its key in every partition, because their number may have changed.

use events::Place;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, FromQueryResult, Statement, Value};

use crate::text::escape_text;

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
