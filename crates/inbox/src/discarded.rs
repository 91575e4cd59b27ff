//! A replay makes a consumer read discarded records again. One that has no id, or that cannot be decoded, would become
//! a dead letter again. The replay therefore stores a **record id** in the inbox, which the consumer checks first.

use events::Place;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// Identifies a record and its redriven copies. It includes the content, because a recreated topic repeats positions.
#[must_use]
pub fn record_id(first_place: &Place, key: &[u8], value: &[u8]) -> Uuid {
    let head = format!("{first_place}/{}/", key.len());
    let digest = Sha256::new().chain_update(head).chain_update(key).chain_update(value).finalize();
    Uuid::from_slice(&digest[..16]).unwrap_or_default()
}

/// Whether the inbox of `consumer` has `record_id`.
pub async fn is_discarded(db: &impl ConnectionTrait, consumer: &str, record_id: Uuid) -> Result<bool, DbErr> {
    // IS TRUE keeps the planner from using the index on the consumer.
    let sql = "select from processed_outbox_ids
                where (outbox_id, source, event_id) = (0, '', $2::uuid) and (consumer = $1::text) is true";
    let statement =
        Statement::from_sql_and_values(DbBackend::Postgres, sql, [consumer.into(), record_id.into()]);
    Ok(db.query_one_raw(statement).await?.is_some())
}
