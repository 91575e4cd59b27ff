//! The delays between a consumer's retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

pub(super) const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// An endless sequence of retry delays that doubles, with jitter.
pub(super) fn backoff() -> impl Iterator<Item = Duration> + Send {
    ExponentialBuilder::default()
        .with_min_delay(MIN_RETRY_DELAY)
        .with_max_delay(MAX_RETRY_DELAY)
        .with_jitter()
        .without_max_times()
        .build()
}
