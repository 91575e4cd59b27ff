//! Deduplicates an event in the caller's transaction. It calls the SQL function `inbox_accept`, as consumers in other
//! languages do.

use crate::{Parameter, Transaction};

const ACCEPT: &str = "select inbox_accept($1, $2)::integer::bigint";
/// Takes the id in hexadecimal, which every database encoding can hold, and hashes it as `inbox_event_uuid` does.
const ACCEPT_HEX: &str = "
    select inbox_accept($1, left(encode(sha256(decode($2, 'hex')), 'hex'), 32)::uuid::text)::integer::bigint";

/// Records `event_id` in the inbox of `consumer`, as part of `tx`. Returns whether the event is new. If it is new,
/// apply it in the same transaction. Otherwise, skip it. Commit the Kafka offset after `tx` has committed.
///
/// For Brew's records, `event_id` is the header `event-id`. The inbox's schema must be in the connection's
/// `search_path`. A concurrent call for the same event waits until `tx` ends.
///
/// ```
/// async fn count_rating(pool: &sqlx::PgPool, event_id: &str) -> sqlx::Result<()> {
///     let mut tx = pool.begin().await?;
///     if brew_outbox::accept(&mut tx, "statistics", event_id).await? {
///         sqlx::query("update totals set ratings = ratings + 1").execute(&mut *tx).await?;
///     }
///     tx.commit().await
/// }
/// ```
///
/// # Errors
/// Returns the database driver's error, for example if `consumer` or `event_id` is empty. At isolation levels above
/// read committed, the second of two concurrent calls may get a serialization failure.
pub async fn accept<T: Transaction>(tx: T, consumer: &str, event_id: &str) -> Result<bool, T::Error> {
    let (sql, id) = match event_id.is_ascii() && !event_id.contains('\0') {
        true => (ACCEPT, event_id.to_owned()),
        false => {
            (ACCEPT_HEX, event_id.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat())
        }
    };

    Ok(tx.query_id(sql.to_owned(), vec![Parameter::text(consumer), Parameter::text(id)]).await? == 1)
}
