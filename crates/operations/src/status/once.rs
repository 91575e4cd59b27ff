//! Samples just long enough to judge every outbox and consumer, for `brewctl status`.

use std::time::{Duration, Instant};

use messaging::KafkaOptions;
use serde::Serialize;
use tokio::time::sleep;

use super::{ConsumerReader, Finding, Judge, Level, OutboxReader, lag::STUCK_AFTER};
use crate::{Databases, advice::Advisor};

const INTERVAL: Duration = Duration::from_secs(2);
const LIMIT: Duration = STUCK_AFTER.saturating_mul(2);

/// The result of [`check_once`].
#[derive(Serialize)]
pub struct Report {
    /// The names of the outboxes.
    pub outboxes: Vec<String>,
    /// The names of the consumers.
    pub consumers: Vec<String>,
    /// It is empty only if everything was read and is healthy.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Whether every finding is only a notice.
    pub fn passes(&self) -> bool {
        self.findings.iter().all(|finding| finding.level == Level::Notice)
    }
}

/// Samples until each backlog of the first sample has moved or counts as stuck. Calls `on_wait` if that takes time.
pub async fn check_once(
    databases: &Databases,
    kafka: &KafkaOptions,
    advisor: &Advisor,
    on_wait: impl Fn(),
) -> Report {
    let started = Instant::now();
    let mut outbox_reader = OutboxReader::default();
    let mut consumer_reader = ConsumerReader::new(kafka, advisor).hurried();
    let mut first_sample = None;

    loop {
        let outboxes = outbox_reader.read(databases.all()).await;
        let consumers = consumer_reader.read(databases, &outboxes).await;
        let is_first = first_sample.is_none();
        let first_sample = *first_sample.get_or_insert_with(Instant::now);

        let is_undecided = outboxes.iter().any(|outbox| outbox.is_undecided_since(first_sample))
            || consumers.problems.is_empty() && consumer_reader.is_undecided_since(first_sample);
        if is_undecided && started.elapsed() < LIMIT {
            if is_first {
                on_wait();
            }
            sleep(INTERVAL).await;
            continue;
        }

        let judge = Judge { advisor, databases };
        let mut findings = judge.samples(Ok(&outboxes), Ok(&consumers));
        findings.extend(is_undecided.then(|| judge.not_checked("backlogs", "the samples took too long")));
        return Report {
            outboxes: outboxes.into_iter().map(|outbox| outbox.name).collect(),
            consumers: consumers.all.into_iter().map(|consumer| consumer.name).collect(),
            findings,
        };
    }
}
