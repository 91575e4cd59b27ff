//! Helpers that begin claims.

use outbox::{Claim, SHARDS, Session};

/// More rows than most tests have.
pub(crate) const ALL_ROWS: i64 = 1000;

/// Locks the `shards` that are free, and fetches up to `max_rows`.
pub(crate) async fn claim_shards<'s>(session: &'s mut Session, shards: &[i16], max_rows: i64) -> Claim<'s> {
    session.lock_and_fetch(shards, 0, SHARDS.into(), max_rows).await.unwrap()
}

/// Polls, and claims the shards that have pending rows.
pub(crate) async fn claim_pending(session: &mut Session, max_rows: i64) -> Claim<'_> {
    let shards = session.poll().await.unwrap().shards;
    claim_shards(session, &shards, max_rows).await
}
