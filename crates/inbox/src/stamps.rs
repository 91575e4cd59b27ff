//! Stamps reveal a restore while a waiting event holds its partition's offset. `messaging/src/consumer/tracking.rs`
//! explains them.

use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement, Value};

/// One partition's stamp.
pub struct Stamp<'a> {
    /// The partition's topic.
    pub topic: &'a str,
    /// The partition's number.
    pub partition: i32,
    /// The member's clock, in microseconds since 1970.
    pub value: i64,
}

/// Whether the database has every one of `stamps`. Call this before the offsets advance, which erases their stamps.
pub async fn has_stamps(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    stamps: &[Stamp<'_>],
) -> Result<bool, DbErr> {
    if stamps.is_empty() {
        return Ok(true);
    }
    let check = statement(include_str!("../sql/check_stamps.sql"), consumer, group, stamps);
    Ok(tx.query_all_raw(check).await?.len() == stamps.len())
}

/// Call this after the offsets have advanced.
pub async fn store_stamps(
    tx: &impl ConnectionTrait,
    consumer: &str,
    group: &str,
    stamps: &[Stamp<'_>],
) -> Result<(), DbErr> {
    if stamps.is_empty() {
        return Ok(());
    }
    tx.execute_raw(statement(include_str!("../sql/store_stamps.sql"), consumer, group, stamps))
        .await
        .map(drop)
}

fn statement(sql: &str, consumer: &str, group: &str, stamps: &[Stamp<'_>]) -> Statement {
    let topics = Vec::from_iter(stamps.iter().map(|stamp| stamp.topic.to_owned()));
    let partitions = Vec::from_iter(stamps.iter().map(|stamp| stamp.partition));
    let values = Vec::from_iter(stamps.iter().map(|stamp| stamp.value));

    let parameters: [Value; 5] =
        [consumer.into(), group.into(), topics.into(), partitions.into(), values.into()];
    Statement::from_sql_and_values(DbBackend::Postgres, sql, parameters)
}
