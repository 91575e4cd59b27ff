//! Tracks the aggregates that are blocked by a dead letter.
//!
//! An aggregate's records are ordered by their original positions, which are the Kafka partition and offset at which
//! they were first published. [`Rank`] extends that order across partitions. A record keeps its rank when it is
//! redriven (published again from the dead-letter topic). One rule therefore covers new records, redriven records and
//! duplicates: a record is blocked while an earlier record of its aggregate is a dead letter. The table
//! `dead_letter_waits` has a row for each dead letter that blocks its aggregate.

use std::collections::BTreeMap;

use events::Place;
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, Statement, Value};

use crate::{
    Arrival, Blocker,
    encoding::StoredTexts,
    holds::{Rank, original_offset},
};

/// A topic and an aggregate id.
type AggregateKey = (String, String);
/// The dead letters of one aggregate. The key is a record's original partition and offset.
type DeadLetters = BTreeMap<(i32, i64), Hold>;

#[derive(Clone, Copy)]
struct Hold {
    rank: Rank,
    outbox_id: Option<i64>,
}

/// Returns the dead letter that blocks each event in `batch`, if there is one, and updates `dead_letter_waits`.
///
/// A blocked event is added to `dead_letter_waits`, because it becomes a dead letter too. An event that is no longer
/// blocked is removed from the table, because this transaction applies it.
pub(crate) async fn find_blockers(
    tx: &DatabaseTransaction,
    consumer: &str,
    batch: &[Arrival<'_>],
    texts: &StoredTexts,
) -> Result<Vec<Option<Blocker>>, DbErr> {
    let mut blockers: Vec<Option<Blocker>> = vec![None; batch.len()];
    let mut aggregates = lock_dead_letters(tx, consumer, batch, texts).await?;
    if aggregates.is_empty() {
        return Ok(blockers);
    }

    // The loop removes holds, but a second copy of a record must get the same position as the first.
    let old_holds = Vec::from_iter(batch.iter().map(|arrival| find_old_hold(arrival, &aggregates, texts)));
    let (mut blocked, mut unblocked) = (WaitRows::default(), WaitRows::default());
    for ((arrival, old_hold), blocker) in batch.iter().zip(&old_holds).zip(&mut blockers) {
        let Some(place) = old_hold.as_ref().or(arrival.first_place) else { continue };
        let aggregate = &texts.of(&arrival.envelope.aggregate_id);
        let key = (place.topic.clone(), aggregate.clone());
        let Some(dead_letters) = aggregates.get_mut(&key) else { continue };
        let position = (place.partition, place.offset);
        let own = Hold {
            rank: Rank::new(place, arrival.partition_count),
            outbox_id: Some(arrival.envelope.outbox_id.0),
        };

        let earlier = dead_letters.values().filter(|hold| hold.rank.precedes(own.rank));
        let earliest = earlier.min_by_key(|hold| (hold.rank.generation(), hold.rank));
        *blocker = earliest.map(|Hold { rank, outbox_id }| Blocker {
            place: Place {
                topic: place.topic.clone(),
                partition: rank.partition,
                offset: original_offset(rank.offset),
            },
            outbox_id: *outbox_id,
        });
        if blocker.is_some() {
            dead_letters.insert(position, own);
            blocked.push(&place.topic, aggregate, own);
        } else if dead_letters.remove(&position).is_some() {
            unblocked.push(&place.topic, aggregate, own);
        }
    }
    blocked.insert(tx, consumer).await?;
    unblocked.delete(tx, consumer).await?;
    Ok(blockers)
}

/// Returns the position of a redriven record's own old hold, which then replaces the record's original position.
/// `record_dead_letter.sql` has the same rule. An outbox id of 0 is unknown.
fn find_old_hold(
    arrival: &Arrival<'_>,
    aggregates: &BTreeMap<AggregateKey, DeadLetters>,
    texts: &StoredTexts,
) -> Option<Place> {
    let from = arrival.first_place.and(arrival.redriven_from)?;
    let outbox_id = arrival.envelope.outbox_id.0;
    let dead_letters = aggregates.get(&(from.topic.clone(), texts.of(&arrival.envelope.aggregate_id)))?;

    let mut old_holds = dead_letters.range((from.partition, i64::MIN)..(from.partition, 0));
    let ((_, offset), _) = old_holds.find(|((_, offset), hold)| {
        original_offset(*offset) == from.offset
            && hold.outbox_id.is_none_or(|id| outbox_id == 0 || id == outbox_id)
    })?;
    Some(Place { offset: *offset, ..from.clone() })
}

/// Locks the `dead_letter_waits` rows of the aggregates in `batch`, and returns them grouped by aggregate.
async fn lock_dead_letters(
    tx: &DatabaseTransaction,
    consumer: &str,
    batch: &[Arrival<'_>],
    texts: &StoredTexts,
) -> Result<BTreeMap<AggregateKey, DeadLetters>, DbErr> {
    let mut found: BTreeMap<AggregateKey, DeadLetters> = BTreeMap::new();
    let (topics, aggregates): (Vec<String>, Vec<String>) = batch
        .iter()
        .filter_map(|arrival| {
            Some((arrival.first_place?.topic.clone(), texts.of(&arrival.envelope.aggregate_id)))
        })
        .unzip();
    if topics.is_empty() {
        return Ok(found);
    }
    let values: [Value; 3] = [consumer.into(), topics.into(), aggregates.into()];
    let sql = include_str!("../sql/lock_waits.sql");
    for row in tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await? {
        let key: AggregateKey = (row.try_get("", "topic")?, row.try_get("", "aggregate_id")?);
        let hold = Hold { rank: Rank::of_row(&row)?, outbox_id: row.try_get("", "outbox_id")? };
        found.entry(key).or_default().insert((hold.rank.partition, hold.rank.offset), hold);
    }
    Ok(found)
}

/// Rows of `dead_letter_waits`, as one array per column for `unnest`.
#[derive(Default)]
struct WaitRows {
    topics: Vec<String>,
    aggregates: Vec<String>,
    partitions: Vec<i32>,
    offsets: Vec<i64>,
    /// 0 means that the record has no outbox id. Real ids start at 1.
    outbox_ids: Vec<i64>,
    partition_counts: Vec<i32>,
}

impl WaitRows {
    fn push(&mut self, topic: &str, aggregate: &str, Hold { rank, outbox_id }: Hold) {
        self.topics.push(topic.to_owned());
        self.aggregates.push(aggregate.to_owned());
        self.partitions.push(rank.partition);
        self.offsets.push(rank.offset);
        self.partition_counts.push(rank.partition_count);
        self.outbox_ids.push(outbox_id.unwrap_or_default());
    }

    async fn insert(self, db: &impl ConnectionTrait, consumer: &str) -> Result<(), DbErr> {
        let extra_values = vec![self.outbox_ids.clone().into(), self.partition_counts.clone().into()];
        self.execute(db, consumer, include_str!("../sql/insert_waits.sql"), extra_values).await
    }

    async fn delete(self, db: &impl ConnectionTrait, consumer: &str) -> Result<(), DbErr> {
        self.execute(db, consumer, include_str!("../sql/delete_waits.sql"), Vec::new()).await
    }

    async fn execute(
        self,
        db: &impl ConnectionTrait,
        consumer: &str,
        sql: &'static str,
        extra_values: Vec<Value>,
    ) -> Result<(), DbErr> {
        if self.topics.is_empty() {
            return Ok(());
        }
        let values: [Value; 5] = [
            consumer.into(),
            self.topics.into(),
            self.aggregates.into(),
            self.partitions.into(),
            self.offsets.into(),
        ];
        let values = values.into_iter().chain(extra_values);
        db.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await.map(drop)
    }
}
