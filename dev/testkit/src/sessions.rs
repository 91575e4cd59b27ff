//! Helpers for tests that claim outbox rows directly, without a relay. A claim is a Postgres transaction that fetches a
//! batch of pending rows and later marks them as published.

use std::time::Duration;

use outbox::{Claim, SessionOptions, Settlement};

/// The options for a direct connection to the outbox at `url`, without a pooler.
#[must_use]
pub fn session_options(url: &str) -> SessionOptions {
    SessionOptions {
        url: url.to_owned(),
        connect_timeout: Duration::from_secs(10),
        idle_in_transaction_timeout: Duration::from_secs(30),
        keepalive: Duration::from_secs(45),
        prepared: true,
        pooled: false,
    }
}

/// Marks all rows of `claim` as published, and returns their number.
///
/// # Panics
/// Panics if the claim's transaction fails.
pub async fn settle_all(claim: Claim<'_>) -> u64 {
    let all: Vec<usize> = (0..claim.len()).collect();
    claim.settle(Settlement { acknowledged: &all, ..Settlement::default() }).await.unwrap()
}
