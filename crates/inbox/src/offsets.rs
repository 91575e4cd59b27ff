//! Stores the offset up to which a consumer group has applied each Kafka partition's records. A consumer uses these
//! offsets to detect that its database was restored from a backup.

use events::Place;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement, Value};

/// Whether `inbox_offsets` exists and this role may use it. The table is missing from an inbox created by version
/// 1.0.0.
///
/// # Errors
/// Returns an error if the query fails.
pub async fn can_store_offsets(db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    let sql = "select from unnest('{select, insert, update}'::text[]) privilege
               having bool_and(has_table_privilege(to_regclass('inbox_offsets'), privilege))";
    Ok(db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await?.is_some())
}

/// Checks and advances the stored offsets. Each entry of `steps` describes one partition: the position that its stored
/// offset should already have reached, and the next offset to store. `steps` must be sorted by topic, and then by
/// partition.
///
/// Returns the stored positions that are lower than expected. If there are any, the caller must roll back.
///
/// # Errors
/// Returns an error if the statement fails.
pub async fn advance_offsets(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    steps: Vec<(Place, i64)>,
) -> Result<Vec<Place>, DbErr> {
    if steps.is_empty() {
        return Ok(Vec::new());
    }
    // Use a read-only query if no offset changes, so that an idle consumer's regular checks cause no writes.
    let sql = match steps.iter().all(|(expected, next)| expected.offset == *next) {
        true => include_str!("../sql/check_offsets.sql"),
        false => include_str!("../sql/advance_offsets.sql"),
    };
    let (topics, partitions, expected, next): (Vec<_>, Vec<_>, Vec<_>, Vec<_>) =
        steps.into_iter().map(|(place, next)| (place.topic, place.partition, place.offset, next)).collect();
    let values: [Value; 6] =
        [consumer.into(), group.into(), topics.into(), partitions.into(), expected.into(), next.into()];
    let rows = tx.query_all_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    let place = |row: &sea_orm::QueryResult| {
        let (topic, partition) = (row.try_get("", "topic")?, row.try_get("", "partition")?);
        Ok(Place { topic, partition, offset: row.try_get("", "stored")? })
    };
    rows.iter().map(place).collect()
}
