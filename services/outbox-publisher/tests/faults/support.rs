//! Settings and helpers that several fault tests use.

use crate::common::Stage;

/// Timeouts close to the shortest that the publisher accepts, to keep the tests fast.
pub(crate) const SHORT_TIMEOUTS: [(&str, &str); 4] = [
    ("BREW__RELAY__SEND_DEADLINE_MS", "500"),
    ("BREW__RELAY__SEND_DEADLINE_CAP_MS", "1000"),
    ("BREW__RELAY__IDLE_IN_TRANSACTION_TIMEOUT_MS", "6500"),
    ("BREW__RELAY__KEEPALIVE_MS", "9000"),
];

/// Returns the random number generator for one test, and prints its seed.
pub(crate) fn seeded_rng(test: &str) -> fastrand::Rng {
    let seed = env_number("BREW_FAULT_SEED").unwrap_or_else(|| fastrand::u64(..));
    eprintln!("{test}: BREW_FAULT_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}

/// The number of times that each randomised test repeats.
pub(crate) fn rounds() -> u64 {
    env_number("BREW_FAULT_ROUNDS").unwrap_or(1)
}

pub(crate) fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable)
        .ok()
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Waits until some pending rows have been published, and asserts that others remain.
pub(crate) async fn until_partly_published(stage: &Stage) {
    let before = stage.pending().await;
    testkit::until("some progress", async || (stage.pending().await < before).then_some(())).await;
    assert!(stage.pending().await > 0, "every row was published before the fault");
}
