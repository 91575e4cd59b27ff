//! Waits for a consumer's topics.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::options::ConsumerOptions;
use crate::{Error, KafkaOptions, admin};

const TOPICS_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the consumer's topics exist, or until `shutdown`. `on_check` receives each check's error, or `None` on
/// success, so that the service can report its readiness.
pub async fn wait_for_topics(
    kafka: &KafkaOptions,
    options: &ConsumerOptions,
    on_check: impl Fn(Option<&Error>),
    shutdown: &CancellationToken,
) {
    while let Err(error) = admin::check(kafka, &options.topics, TOPICS_TIMEOUT).await {
        tracing::warn!(error = telemetry::chain(&error), "topic check failed; not consuming yet");
        on_check(Some(&error));
        tokio::select! {
            () = tokio::time::sleep(TOPICS_RETRY_INTERVAL) => {}
            () = shutdown.cancelled() => return,
        }
    }
    on_check(None);
}
