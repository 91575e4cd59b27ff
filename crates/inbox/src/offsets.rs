//! Stores the offset up to which a consumer group has applied each Kafka partition's records. A consumer uses these
//! offsets to detect that its database was restored from a backup, or that a topic was recreated.

use std::collections::BTreeMap;

use events::Place;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, FromQueryResult, Statement, Value};
use uuid::Uuid;

const RECREATED_GAP: &str = "the topic was recreated, so the unread records of the old one are lost";

/// Whether this role may use `inbox_offsets`. Returns false if the table is missing, as it can be during a restore.
pub async fn can_store_offsets(db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    let sql = "select from unnest('{select, insert, update}'::text[]) privilege
               having bool_and(has_table_privilege(to_regclass('inbox_offsets'), privilege))";
    Ok(db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await?.is_some())
}

/// What `inbox_offsets` had for one partition.
#[derive(FromQueryResult)]
pub struct StoredOffset {
    /// 0 if the partition had no row.
    stored: i64,
    topic_id: Option<Uuid>,
    has_row: bool,
    has_restarted: bool,
    /// Whether the consumer has a [`StopReason`](crate::changes::StopReason). Reading it here saves a round trip.
    pub must_stop: bool,
}

impl StoredOffset {
    /// The next offset to apply in the topic with the id `topic_id`.
    #[must_use]
    pub fn offset_in(&self, topic_id: Option<u128>) -> i64 {
        if self.is_of_other_topic(topic_id) { 0 } else { self.stored }
    }

    /// Whether the topic was recreated, and no record of the new topic `topic_id` has been applied.
    #[must_use]
    pub fn is_at_new_start(&self, topic_id: Option<u128>) -> bool {
        self.is_of_other_topic(topic_id) || (self.has_restarted && self.stored == 0)
    }

    /// Whether the row needs [`store_topic_id`].
    #[must_use]
    pub fn lacks(&self, topic_id: u128) -> bool {
        self.has_row && self.topic_id != Some(Uuid::from_u128(topic_id))
    }

    fn is_of_other_topic(&self, topic_id: Option<u128>) -> bool {
        self.topic_id.zip(topic_id).is_some_and(|(stored, current)| stored.as_u128() != current)
    }
}

/// Advances the stored offsets. Each entry of `steps` describes one partition: the position that its stored offset
/// should already have reached, and the next offset to store. `steps` must be sorted by topic, and then by partition.
///
/// Returns each step's previous row. If an offset was lower than expected, the caller must roll back.
pub async fn advance_offsets(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    steps: Vec<(Place, i64)>,
) -> Result<Vec<StoredOffset>, DbErr> {
    if steps.is_empty() {
        return Ok(Vec::new());
    }
    // Use a read-only query if no offset changes, so that an idle consumer's regular checks cause no writes.
    let sql = match steps.iter().all(|(expected, next)| expected.offset == *next) {
        true => include_str!("../sql/check_offsets.sql"),
        false => include_str!("../sql/advance_offsets.sql"),
    };
    let (topics, partitions, next): (Vec<_>, Vec<_>, Vec<_>) =
        steps.into_iter().map(|(place, next)| (place.topic, place.partition, next)).collect();
    let values: [Value; 5] = [consumer.into(), group.into(), topics.into(), partitions.into(), next.into()];
    let rows = tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    rows.iter().map(|row| StoredOffset::from_query_result(row, "")).collect()
}

/// Returns the next offset to apply in each partition of the topic with the id `topic_id`.
pub async fn read_offsets(
    db: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    topic: &str,
    topic_id: Option<u128>,
) -> Result<BTreeMap<i32, i64>, DbErr> {
    let sql = "select partition, next_offset from inbox_offsets
                where (consumer, consumer_group, topic) = ($1, $2, $3) and (topic_id = $4::uuid) is not false";
    let values: [Value; 4] =
        [consumer.into(), group.into(), topic.into(), topic_id.map(Uuid::from_u128).into()];
    let rows = db.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    rows.iter().map(|row| Ok((row.try_get("", "partition")?, row.try_get("", "next_offset")?))).collect()
}

/// Stores the topic's id in the offset rows of `partitions`. Returns true if the topic was recreated. Each of its
/// partitions then has the offset 0 and a gap.
pub async fn store_topic_id(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    topic: &str,
    topic_id: u128,
    partitions: Vec<i32>,
) -> Result<bool, DbErr> {
    let sql = include_str!("../sql/store_topic_id.sql");
    let id = Uuid::from_u128(topic_id);
    let values: [Value; 6] =
        [consumer.into(), group.into(), topic.into(), id.into(), partitions.into(), RECREATED_GAP.into()];
    let restarted =
        tx.query_one_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    if restarted.is_some() {
        tracing::error!(topic, "{RECREATED_GAP}");
    }
    Ok(restarted.is_some())
}
