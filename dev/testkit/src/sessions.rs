//! Sessions on an outbox, for tests that claim by themselves.

use std::time::Duration;

use outbox::{Claim, SessionOptions, Settlement};

/// How to reach the outbox at `url`, without a pooler.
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

/// Marks all rows of `claim`, and returns how many that were.
///
/// # Panics
/// When the claim is lost.
pub async fn settle_all(claim: Claim<'_>) -> u64 {
    let all: Vec<usize> = (0..claim.len()).collect();
    claim.settle(Settlement { acknowledged: &all, ..Settlement::default() }).await.unwrap()
}
