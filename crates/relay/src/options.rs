//! The relay's settings, and how they must fit together.

use std::{collections::BTreeMap, time::Duration};

use messaging::KafkaOptions;
use outbox::SessionOptions;
use serde::Deserialize;

use crate::Error;

/// How long a mark and its commit may take, on top of the send.
const MARGIN_MS: u64 = 5_000;

/// How the relay works; the same for every outbox it serves. By default as outbox-publisher's own settings have it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// At most so many rows a claim.
    pub batch_size: usize,
    /// The most shards in one batch. Below 64, replicas never stand by, even at low load.
    pub max_shards: usize,
    /// The minimum time between the starts of two batches, unless rows are waiting.
    pub gather_ms: u64,
    /// Wait before the next look at an outbox that was empty just now; doubles up to `poll_max_ms`.
    pub poll_min_ms: u64,
    /// Longest wait between two looks at an empty outbox.
    pub poll_max_ms: u64,
    /// How long a batch may take to be acknowledged. After a miss it doubles, and the batch is halved.
    pub send_deadline_ms: u64,
    /// Longest that `send_deadline_ms` grows to.
    pub send_deadline_cap_ms: u64,
    /// How long a frozen publisher keeps its locks. At-least-once polling uses a third of this.
    pub idle_in_transaction_timeout_ms: u64,
    /// A database or publisher that is gone without a word is noticed after about this long.
    pub keepalive_ms: u64,
    /// How long connecting, to either side, may take.
    pub connect_timeout_ms: u64,
    /// How long a row waits for a topic that the broker does not know, before it is parked.
    pub unknown_topic_grace_ms: u64,
    /// Whether the later rows of an aggregate wait behind one that is parked. If not, they overtake it.
    pub parked_aggregates_wait: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            batch_size: 4000,
            max_shards: 64,
            gather_ms: 3,
            poll_min_ms: 2,
            poll_max_ms: 50,
            send_deadline_ms: 5_000,
            send_deadline_cap_ms: 20_000,
            idle_in_transaction_timeout_ms: 30_000,
            keepalive_ms: 45_000,
            connect_timeout_ms: 5_000,
            unknown_topic_grace_ms: 600_000,
            parked_aggregates_wait: true,
        }
    }
}

/// What a reader of the topics meets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivery {
    /// Every event, some twice after a failure.
    #[default]
    AtLeastOnce,
    /// For a reader of what is committed (`read_committed`) every event once. A batch is a Kafka transaction; one
    /// replica at a time serves a lane, a quarter of the shards.
    ExactlyOnce,
}

/// Whether a publisher says, when it starts, how the outbox is to be published.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WantedMode {
    /// No: it follows what was said last (`brewctl outbox mode`).
    #[default]
    AsSet,
    /// By looking at the table.
    Polling,
    /// By reading the database's log.
    Cdc,
}

impl WantedMode {
    pub(crate) fn wanted(self) -> Option<outbox::Mode> {
        match self {
            Self::AsSet => None,
            Self::Polling => Some(outbox::Mode::Polling),
            Self::Cdc => Some(outbox::Mode::Cdc),
        }
    }
}

/// One outbox.
#[derive(Clone)]
pub struct Source {
    /// For logs and health; the `outbox-source` header comes from the database.
    pub name: String,
    /// `postgres://user:password@host:port/name`
    pub url: String,
    /// Past the pooler, if `url` leads to one in transaction mode: for what such a pooler cannot do, which is LISTEN,
    /// and the upkeep of the tables.
    pub direct_url: String,
    /// Whether to listen for wake-ups.
    pub listen: bool,
    /// Whether to leave the work to another replica that is at it. Not for a writer's own relay: it hears of its
    /// commits, the others do not.
    pub stands_by: bool,
    /// Whether statements are prepared; see [`SessionOptions`].
    pub prepared: bool,
    /// The number of workers, each with its own connection and producer. All but the first run only under a backlog.
    pub workers: usize,
    /// What a reader meets. With [`Delivery::ExactlyOnce`] there is a worker for each lane, whatever `workers` says.
    pub delivery: Delivery,
    /// Which way the rows are read.
    pub mode: WantedMode,
}

/// Leaves out the URLs, which may contain a password.
impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source")
            .field("name", &self.name)
            .field("delivery", &self.delivery)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

impl Source {
    /// An outbox that is reached without a pooler, whose relay has one worker and does not listen.
    #[must_use]
    pub fn new(name: &str, url: &str) -> Self {
        let (name, url) = (name.to_owned(), url.to_owned());
        Self {
            name,
            direct_url: url.clone(),
            url,
            listen: false,
            stands_by: true,
            prepared: true,
            workers: 1,
            delivery: Delivery::AtLeastOnce,
            mode: WantedMode::AsSet,
        }
    }
}

impl Options {
    /// Checks that the times fit together: a claim must outlive every send, or Postgres frees the shards while a
    /// batch is under way; the server must end a frozen claim before the network gives the peer up.
    ///
    /// # Errors
    /// Everything that does not fit, by key.
    pub fn validate(&self) -> Result<(), Error> {
        let rules = [
            (self.batch_size >= 1 && self.batch_size <= 50_000, "batch_size must be 1 to 50000"),
            (self.max_shards >= 1 && self.max_shards <= 64, "max_shards must be 1 to 64"),
            (self.poll_min_ms >= 1, "poll_min_ms must be at least 1"),
            (self.poll_min_ms <= self.poll_max_ms, "poll_min_ms must not exceed poll_max_ms"),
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
        all_hold(&rules)
    }

    /// Checks that a process which has `drain_grace_ms` to end can end a batch in it.
    ///
    /// # Errors
    /// When it cannot.
    pub fn validate_drain(&self, drain_grace_ms: u64) -> Result<(), Error> {
        all_hold(&[(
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

    /// Past the pooler.
    pub(crate) fn direct_session(&self, source: &Source) -> SessionOptions {
        SessionOptions { url: source.direct_url.clone(), pooled: false, ..self.session(source) }
    }

    /// A turn that takes longer is given up: a pooler answers for a server that is gone, so no keepalive tells of it.
    pub(crate) fn longest_turn(&self) -> Duration {
        Duration::from_millis(self.send_deadline_cap_ms + 2 * self.keepalive_ms)
    }

    /// When the broker ends a transaction of its own accord: not before any batch is decided.
    pub(crate) fn longest_transaction(&self) -> Duration {
        Duration::from_millis(self.send_deadline_cap_ms + MARGIN_MS)
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }
}

/// Fails with all rules that do not hold.
pub(crate) fn all_hold(rules: &[(bool, &str)]) -> Result<(), Error> {
    let broken: Vec<String> =
        rules.iter().filter(|(holds, _)| !holds).map(|(_, rule)| (*rule).to_owned()).collect();
    if broken.is_empty() { Ok(()) } else { Err(Error::Options(broken)) }
}

/// Where the records go.
#[derive(Debug, Clone)]
pub struct Target {
    /// How to reach the broker.
    pub kafka: KafkaOptions,
    /// Topics that must have a certain number of partitions before anything is published.
    pub declared: BTreeMap<String, usize>,
}

impl Target {
    /// Asks once whether a broker is there, with topics as declared.
    ///
    /// # Errors
    /// None answers within `timeout`; a topic has more partitions than declared, or fewer.
    pub async fn ask(&self, timeout: Duration) -> Result<(), messaging::Error> {
        let found = messaging::admin::topics(&self.kafka, timeout).await?;
        self.check(|topic| found.get(topic).copied())
    }

    /// Checks how many `partitions` were found there.
    ///
    /// # Errors
    /// A topic has more than declared, or fewer: the aggregates would change theirs.
    pub(crate) fn check(&self, partitions: impl Fn(&str) -> Option<usize>) -> Result<(), messaging::Error> {
        for (topic, declared) in &self.declared {
            if let Some(found) = partitions(topic)
                && found != *declared
            {
                let (topic, declared) = (topic.clone(), *declared);
                return Err(messaging::Error::PartitionCount { topic, found, declared });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_do_not_fit_are_named_all_at_once() {
        assert!(Options::default().validate().is_ok());
        let bad = Options { batch_size: 0, keepalive_ms: 30_000, ..Options::default() };
        let error = bad.validate().unwrap_err().to_string();
        for key in ["batch_size", "keepalive_ms"] {
            assert!(error.contains(key), "{key} not in {error}");
        }
    }
}
