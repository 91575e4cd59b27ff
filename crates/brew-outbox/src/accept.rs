//! Uses the inbox in the caller's transaction. It calls the same SQL functions as consumers in other languages do.

use std::fmt::Display;

use crate::{Parameter, Transaction};

/// Takes the id in hexadecimal, which every database encoding can hold, and hashes it as `inbox_event_uuid` does.
const ID_FROM_HEX: &str = "left(encode(sha256(decode($2, 'hex')), 'hex'), 32)::uuid::text";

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
    call(tx, "inbox_accept", consumer, event_id.to_owned()).await
}

/// Returns whether `brewctl inbox replay` has selected the event for `consumer`, which has then applied it before. Use
/// it to skip an effect that must not happen twice, such as an email.
///
/// ```
/// use brew_outbox::{Failure, Message, is_replay, sea_orm::{ConnectionTrait, DatabaseTransaction}};
///
/// async fn thank(tx: &DatabaseTransaction, rating: Message<'_, u8>) -> Result<(), Failure> {
///     if !is_replay(tx, "loyalty", rating.envelope.event_id.0).await? {
///         tx.execute_unprepared("insert into emails (template) values ('thanks')").await?;
///     }
///     Ok(())
/// }
/// ```
///
/// # Errors
/// Returns the database driver's error.
pub async fn is_replay<T: Transaction>(
    tx: T,
    consumer: &str,
    event_id: impl Display,
) -> Result<bool, T::Error> {
    let event_id = event_id.to_string();
    call(tx, "inbox_is_replay", consumer, event_id).await
}

async fn call<T: Transaction>(
    tx: T,
    function: &str,
    consumer: &str,
    event_id: String,
) -> Result<bool, T::Error> {
    let (id_sql, id) = match event_id.is_ascii() && !event_id.contains('\0') {
        true => ("$2", event_id),
        false => {
            (ID_FROM_HEX, event_id.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat())
        }
    };

    let sql = format!("select {function}($1, {id_sql})::integer::bigint");
    Ok(tx.query_id(sql, vec![Parameter::text(consumer), Parameter::text(id)]).await? == 1)
}
