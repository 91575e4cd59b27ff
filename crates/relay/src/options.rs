//! The relay's settings and their validation.

use std::time::Duration;

use outbox::SessionOptions;
use serde::Deserialize;

use crate::{Error, RecordFormat, Source, shared::OTHER_CONNECTIONS};

/// The time that a worker may need to mark a sent batch as published and to commit.
const MARGIN_MS: u64 = 5_000;

/// Batch sizes, limits and timeouts. outbox-publisher reads them from its table `[relay]`, with the same defaults.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// The maximum number of rows in one batch. With 4,000 or more, a backlog for many partitions is sent in batches of
    /// up to 16,000 rows.
    pub batch_size: usize,
    /// The maximum number of shards in one batch. An outbox has 64 shards. With a value of 64, one replica publishes at
    /// low load while the others stand by. With a lower value, replicas always publish in parallel.
    pub max_shards: usize,
    /// The minimum time between the starts of two batches. Waiting lets more rows accumulate for the next batch. The
    /// worker does not wait if the last batch left pending rows behind.
    pub gather_ms: u64,
    /// The initial wait before polling an empty outbox again. It doubles after each empty poll, up to `poll_max_ms`.
    pub poll_min_ms: u64,
    /// The longest wait between two polls of an empty outbox.
    pub poll_max_ms: u64,
    /// The maximum number of connections to one database. Four of them are reserved for work other than publishing. CDC
    /// and exactly-once delivery open their own connections, which do not count towards this limit.
    pub max_connections: usize,
    /// How long Kafka may take to acknowledge a batch. After a timeout, the next batch has half as many rows and twice
    /// as much time, up to `send_deadline_cap_ms`.
    pub send_deadline_ms: u64,
    /// The longest time that Kafka may take to acknowledge a batch. `send_deadline_ms` doubles after each timeout, up
    /// to this limit.
    pub send_deadline_cap_ms: u64,
    /// How long Postgres lets a frozen publisher keep its shard locks. At-least-once polling uses a third of this
    /// value.
    pub idle_in_transaction_timeout_ms: u64,
    /// The approximate time that TCP keepalive takes to detect a vanished database server or publisher.
    pub keepalive_ms: u64,
    /// The timeout for connecting to Postgres or Kafka.
    pub connect_timeout_ms: u64,
    /// How long a row is retried while the broker does not know its topic. After this time, the row is parked, which
    /// sets it aside for an operator.
    pub unknown_topic_grace_ms: u64,
    /// Whether a parked row blocks the later rows of its aggregate. If false, they overtake it.
    pub parked_aggregates_wait: bool,
    /// The Kafka record headers to write.
    #[serde(rename = "cloudevents", deserialize_with = "RecordFormat::from_flag")]
    pub format: RecordFormat,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            batch_size: 4000,
            max_shards: 64,
            gather_ms: 3,
            poll_min_ms: 2,
            poll_max_ms: 50,
            max_connections: 20,
            send_deadline_ms: 5_000,
            send_deadline_cap_ms: 20_000,
            idle_in_transaction_timeout_ms: 30_000,
            keepalive_ms: 45_000,
            connect_timeout_ms: 5_000,
            unknown_topic_grace_ms: 600_000,
            parked_aggregates_wait: true,
            format: RecordFormat::Brew,
        }
    }
}

impl Options {
    /// Checks the ranges of the settings, and that the timeouts are consistent.
    ///
    /// `idle_in_transaction_timeout_ms` must exceed the longest send, `send_deadline_cap_ms`. Otherwise Postgres would
    /// release the shards during a batch. The idle timeout must also be below `keepalive_ms`, so that Postgres ends a
    /// frozen publisher's transaction before TCP keepalive drops the connection.
    pub fn validate(&self) -> Result<(), Error> {
        let rules = [
            (self.batch_size >= 1 && self.batch_size <= 50_000, "batch_size must be 1 to 50000"),
            (self.max_shards >= 1 && self.max_shards <= 64, "max_shards must be 1 to 64"),
            (self.poll_min_ms >= 1, "poll_min_ms must be at least 1"),
            (self.poll_min_ms <= self.poll_max_ms, "poll_min_ms must not exceed poll_max_ms"),
            (self.max_connections > OTHER_CONNECTIONS, "max_connections must be at least 5"),
            (self.send_deadline_ms >= 1, "send_deadline_ms must be at least 1"),
            (
                self.send_deadline_ms <= self.send_deadline_cap_ms,
                "send_deadline_ms must not exceed send_deadline_cap_ms",
            ),
            (
                self.send_deadline_cap_ms + MARGIN_MS < self.idle_in_transaction_timeout_ms,
                "idle_in_transaction_timeout_ms must exceed send_deadline_cap_ms by more than 5000",
            ),
            (
                self.idle_in_transaction_timeout_ms < self.keepalive_ms,
                "keepalive_ms must exceed idle_in_transaction_timeout_ms",
            ),
        ];
        check_rules(&rules)
    }

    /// Checks that a batch can finish within the shutdown grace period, `drain_grace_ms`.
    pub fn validate_drain(&self, drain_grace_ms: u64) -> Result<(), Error> {
        check_rules(&[(
            self.send_deadline_ms < drain_grace_ms,
            "drain_grace_ms must exceed relay.send_deadline_ms",
        )])
    }

    pub(crate) fn session(&self, source: &Source) -> SessionOptions {
        SessionOptions {
            url: source.url.clone(),
            connect_timeout: self.connect_timeout(),
            idle_in_transaction_timeout: Duration::from_millis(self.idle_in_transaction_timeout_ms),
            keepalive: Duration::from_millis(self.keepalive_ms),
            prepared: source.prepared,
            pooled: source.url != source.direct_url,
        }
    }

    /// Returns the options for a session that bypasses the pooler.
    #[must_use]
    pub fn direct_session(&self, source: &Source) -> SessionOptions {
        SessionOptions { url: source.direct_url.clone(), pooled: false, ..self.session(source) }
    }

    /// The time limit for one iteration. TCP keepalive is not enough, because a pooler answers keepalives even after
    /// the Postgres server behind it has vanished.
    pub(crate) fn iteration_timeout(&self) -> Duration {
        Duration::from_millis(self.send_deadline_cap_ms + 2 * self.keepalive_ms)
    }

    /// The time after which the broker aborts an open transaction. It is the longest possible send,
    /// `send_deadline_cap_ms`, plus [`MARGIN_MS`].
    pub(crate) fn transaction_timeout(&self) -> Duration {
        Duration::from_millis(self.send_deadline_cap_ms + MARGIN_MS)
    }

    /// `connect_timeout_ms` as a `Duration`.
    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }
}

/// Returns an error that lists each rule whose condition is false.
pub(crate) fn check_rules(rules: &[(bool, &str)]) -> Result<(), Error> {
    let broken: Vec<String> =
        rules.iter().filter(|(holds, _)| !holds).map(|(_, rule)| (*rule).to_owned()).collect();
    if broken.is_empty() { Ok(()) } else { Err(Error::Options(broken)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_validation_reports_all_invalid_settings_in_one_error() {
        assert!(Options::default().validate().is_ok());
        let bad = Options { batch_size: 0, keepalive_ms: 30_000, ..Options::default() };
        let error = bad.validate().unwrap_err().to_string();
        for key in ["batch_size", "keepalive_ms"] {
            assert!(error.contains(key), "{key} not in {error}");
        }
    }
}
