//! Keeps a producer within the broker's quotas.
//!
//! A broker throttles a client by not reading its next request for a while. That request is still written later, so a
//! producer that gave up on it would cause duplicates. The producer therefore waits longer once it is throttled, and
//! limits the bytes that it has in flight to a **window**.

use std::{collections::HashMap, sync::LazyLock, time::Duration};

use opentelemetry::metrics::Counter;
use serde::Deserialize;
use telemetry::{catalogue, metrics};
use tokio::time::Instant;

use crate::send_failure::{KafkaError, THROTTLED};

static THROTTLED_RESPONSES: LazyLock<Counter<u64>> =
    LazyLock::new(|| metrics::counter(&catalogue::KAFKA_THROTTLED));

/// The rdkafka crate reports throttling only in its statistics. They must arrive within a partition's ack timeout.
pub(super) const STATISTICS_INTERVAL: Duration = Duration::from_millis(500);
/// Throttling extends a deadline by this much. With the default settings, the sum for a batch's first attempt stays
/// below the transaction timeout.
const EXTRA_TIME: Duration = Duration::from_secs(15);
/// A producer counts as throttled for this long after the broker's last delay has ended.
const AFTERMATH: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A quota allows a burst of about ten seconds' worth. The window grows gradually, so that it exceeds that burst by
/// only a few seconds' worth.
const INITIAL_WINDOW_BYTES: usize = 64 * 1024;
const MIN_WINDOW_BYTES: usize = 4 * 1024;
/// When throttling begins, the window has several seconds' worth. The broker's first delays are short, so the next
/// phases would still be fast, and the window would grow further.
const ONSET_DIVISOR: usize = 4;
const SLOW_PHASE: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub(super) struct Statistics(HashMap<String, Broker>);

impl Statistics {
    /// Reads only the member `brokers`. The topics that follow it can take megabytes.
    pub(super) fn parse(json: &[u8]) -> Option<Self> {
        const MEMBER: &[u8] = br#""brokers":"#;
        let start = json.windows(MEMBER.len()).position(|window| window == MEMBER)? + MEMBER.len();
        Self::deserialize(&mut serde_json::Deserializer::from_slice(&json[start..])).ok()
    }
}

#[derive(Deserialize)]
struct Broker {
    throttle: Delays,
}

#[derive(Deserialize)]
struct Delays {
    #[serde(rename = "cnt")]
    count: u64,
    #[serde(rename = "max")]
    longest_ms: u64,
}

pub(super) struct Throttle {
    pub(super) window_bytes: usize,
    /// A full window grows by its size divided by this.
    growth_divisor: usize,
    until: Option<Instant>,
    next_log_at: Instant,
}

impl Default for Throttle {
    fn default() -> Self {
        THROTTLED_RESPONSES.add(0, &[]);
        Self {
            window_bytes: INITIAL_WINDOW_BYTES,
            growth_divisor: 2,
            until: None,
            next_log_at: Instant::now(),
        }
    }
}

impl Throttle {
    /// The lanes share one quota, so their windows add up. A transaction that misses its deadline is aborted, and its
    /// records use the quota again. This window therefore starts smaller and grows more slowly.
    pub(super) fn for_transactions() -> Self {
        Self { window_bytes: MIN_WINDOW_BYTES, growth_divisor: 8, ..Self::default() }
    }

    pub(super) fn record(&mut self, Statistics(brokers): Statistics) {
        for (broker, Broker { throttle }) in
            brokers.into_iter().filter(|(_, broker)| broker.throttle.count > 0)
        {
            if !self.is_active() {
                self.window_bytes = (self.window_bytes / ONSET_DIVISOR).max(MIN_WINDOW_BYTES);
            }

            let now = Instant::now();
            THROTTLED_RESPONSES.add(throttle.count, &[]);
            self.until = self.until.max(Some(now + Duration::from_millis(throttle.longest_ms) + AFTERMATH));
            if self.next_log_at <= now {
                self.next_log_at = now + LOG_INTERVAL;
                tracing::warn!(
                    broker,
                    delay_ms = throttle.longest_ms,
                    fix = KafkaError::Throttled.fix(),
                    "{THROTTLED}"
                );
            }
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// The extension outlasts the throttling, because a delayed batch still has to finish.
    pub(super) fn extra_time(&self) -> Duration {
        let is_extended = self.until.is_some_and(|until| Instant::now() < until + EXTRA_TIME);
        if is_extended { EXTRA_TIME } else { Duration::ZERO }
    }

    pub(super) fn adapt_window(&mut self, was_full: bool, phase_took: Duration) {
        if self.is_active() && phase_took > SLOW_PHASE {
            let per_second = self.window_bytes as f64 / phase_took.as_secs_f64();
            self.window_bytes = (per_second as usize).max(MIN_WINDOW_BYTES);
        } else if was_full {
            self.window_bytes += self.window_bytes / self.growth_divisor;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_of(ms: u64) -> Statistics {
        let json =
            format!(r#"{{"brokers":{{"1": {{"throttle": {{"cnt": 1, "max": {ms}}}}}}}, "topics":{{}}}}"#);
        Statistics::parse(json.as_bytes()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn window_shrinks_once_when_throttling_begins() {
        let mut throttle = Throttle { window_bytes: 800_000, ..Throttle::default() };

        throttle.record(delay_of(200));
        throttle.record(delay_of(900));

        assert_eq!(throttle.window_bytes, 200_000);
    }

    #[tokio::test(start_paused = true)]
    async fn batch_keeps_its_extra_time_after_the_brokers_delay_has_ended() {
        let mut throttle = Throttle::default();
        assert_eq!(throttle.extra_time(), Duration::ZERO);

        throttle.record(delay_of(6000));
        tokio::time::advance(Duration::from_secs(6) + AFTERMATH).await;
        assert!(!throttle.is_active());
        assert_eq!(throttle.extra_time(), EXTRA_TIME);

        tokio::time::advance(EXTRA_TIME).await;
        assert_eq!(throttle.extra_time(), Duration::ZERO);
    }
}
