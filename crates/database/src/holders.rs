//! Waits for the transactions that have locked a table, without requesting a lock. A waiting request would block every
//! later writer.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The query for the [`Holder`]s of the tables in an array literal.
pub const LOCK_HOLDERS: &str = include_str!("../sql/lock_holders.sql");
/// The tables that writers and consumers use, and that a migration may have to lock.
pub const BUSY_TABLES: &str = "{outbox, outbox_control, processed_outbox_ids}";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A migration leaves the tables to the writers for at least this long between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A transaction that has a lock.
pub struct Holder {
    /// The transaction's id in `pg_locks`.
    pub virtualtransaction: String,
    /// Names its process, role and application.
    pub description: String,
}

/// Waits until the transactions that `list` returns now have ended. Describes one of them if that takes over `limit`.
pub async fn lasting_holder<F, E>(list: impl Fn() -> F, limit: Duration) -> Result<Option<String>, E>
where
    F: Future<Output = Result<Vec<Holder>, E>>,
{
    let deadline = Instant::now() + limit;
    let mut watched = list().await?;
    while !watched.is_empty() && Instant::now() <= deadline {
        sleep(POLL_INTERVAL).await;
        let current = list().await?;
        watched
            .retain(|old| current.iter().any(|holder| holder.virtualtransaction == old.virtualtransaction));
    }
    Ok(watched.pop().map(|holder| holder.description))
}

/// Waits until a migration that could not get its locks should try again, or until `deadline`.
pub async fn await_next_attempt<F, E>(list: impl Fn() -> F, deadline: Instant) -> Result<(), E>
where
    F: Future<Output = Result<Vec<Holder>, E>>,
{
    let earliest = Instant::now() + RETRY_PAUSE;

    match lasting_holder(&list, RETRY_PAUSE).await? {
        Some(holder) => {
            tracing::warn!("the migration waits for {holder}, and blocks no writer meanwhile");
            lasting_holder(&list, deadline.saturating_duration_since(Instant::now())).await?;
        }
        None => tracing::info!("the migration could not lock a table that is in use; retrying"),
    }

    tokio::time::sleep_until(earliest).await;
    Ok(())
}
