//! A **gap** is a range of records that Kafka deleted before the consumer had read them.

use std::collections::BTreeMap;

use events::Place;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement, Value};

/// The text that operators see for offsets that expired unread.
#[must_use]
pub fn describe_gap(deleted: std::ops::Range<i64>) -> String {
    format!("Kafka deleted the offsets {} to {} before they were read", deleted.start, deleted.end - 1)
}

/// Reports the offsets from `first` up to but excluding `end` as deleted, unless the stored offset has passed them.
/// A partition without a stored offset has no gap.
pub async fn record_gap(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    first: &Place,
    end: i64,
) -> Result<(), DbErr> {
    let values: [Value; 5] =
        [consumer.into(), group.into(), first.topic.as_str().into(), first.partition.into(), end.into()];
    let select = "select next_offset from inbox_offsets
                   where (consumer, consumer_group, topic, partition) = ($1, $2, $3, $4) and next_offset < $5";
    let select = Statement::from_sql_and_values(DbBackend::Postgres, select, values.clone());
    let Some(stored) = tx.query_one_raw(select).await? else { return Ok(()) };

    let start = first.offset.max(stored.try_get("", "next_offset")?);
    let gap = describe_gap(start..end);
    tracing::error!(topic = first.topic, partition = first.partition, "{gap}");

    let update = "update inbox_offsets set gap = left(concat_ws('; ', gap, $6::text), 1000), gap_end = $5
                   where (consumer, consumer_group, topic, partition) = ($1, $2, $3, $4) and gap_end < $5";
    let values = values.into_iter().chain([gap.into()]);
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, update, values)).await.map(drop)
}

/// Counts the partitions in which `consumer` has a gap that no operator has accepted.
pub async fn count_gaps(db: &impl ConnectionTrait, consumer: &str) -> Result<usize, DbErr> {
    let sql = "select from inbox_offsets where consumer = $1 and gap is not null";
    let values: [Value; 1] = [consumer.into()];
    Ok(db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?.len())
}

/// Joins the gaps that have the same cause. Each has the form `POSITION: CAUSE`.
#[must_use]
pub fn merge_gaps(gaps: &[String]) -> Vec<String> {
    let mut positions = BTreeMap::<&str, Vec<&str>>::new();
    for (position, cause) in gaps.iter().map(|gap| gap.split_once(": ").unwrap_or((gap, ""))) {
        positions.entry(cause).or_default().push(position);
    }
    positions.iter().map(|(cause, positions)| format!("{}: {cause}", positions.join(" and "))).collect()
}
