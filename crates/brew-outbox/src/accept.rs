//! Deduplicates an event in the caller's transaction, through the SQL function that other languages call.

use crate::Transaction;

/// Records that `consumer` applies the event `event_id` in `tx`, and returns whether the event is new. Apply the event
/// only if it is new, in the same transaction. Commit the Kafka offset after `tx` has committed.
///
/// For Brew's records, `event_id` is the header `event-id`. The inbox's schema must be in the connection's
/// `search_path`. A concurrent call for the same event waits until `tx` ends.
///
/// # Errors
/// Returns the database driver's error, for example if `consumer` or `event_id` is empty. At isolation levels above
/// read committed, the second of two concurrent calls may get a serialization failure.
pub async fn accept<T: Transaction>(tx: T, consumer: &str, event_id: &str) -> Result<bool, T::Error> {
    let texts = [Some(consumer.to_owned()), Some(event_id.to_owned()), None, None, None];
    Ok(tx.query_id("select inbox_accept($2, $3)::integer::bigint".to_owned(), None, texts).await? == 1)
}
