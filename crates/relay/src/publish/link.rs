//! Manages a worker's Kafka producer, and adapts the batch size and the send deadline after failed sends.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use messaging::{
    KafkaOptions,
    admin::{self, create_missing_topics, forbids_topic_creation},
    producer::{Avoided, Producer, ProducerFailure, RefusedReason, SendOutcome},
};
use outbox::PendingRow;
use tokio::time::{Instant, timeout};

use super::batch_size::BatchSize;
use crate::{Options, Setup, TurnError, connector::spilled::Spilled};

const TOPIC_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// One invalid record makes the broker reject a whole request. After such a rejection, the producer sends one record
/// per request for this long, to find out which record is invalid.
const ISOLATION_TIME: Duration = Duration::from_secs(10);
/// The maximum batch size while the producer sends each record in its own request to identify an invalid record.
const ISOLATION_ROWS: usize = 500;
const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const ACL_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time between two ACL checks, even if they are for different topics. Checks must be rare, because each
/// one delays a batch.
const ACL_CHECK_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct KafkaLink {
    options: Options,
    /// The producer is taken out of this field during a batch. A cancelled send therefore drops the producer, and the
    /// next batch connects a new producer.
    producer: Option<Producer>,
    /// Kafka partitions that refused writes. They are kept here so that a replacement producer avoids them too.
    avoided: Option<Avoided>,
    topics_refreshed_at: Instant,
    /// When the creation of each missing topic was requested. An entry expires after [`TOPIC_REFRESH_INTERVAL`].
    requested_topics: BTreeMap<String, Instant>,
    pub(super) batch_size: BatchSize,
    deadline_ms: u64,
    isolate_until: Option<Instant>,
    /// For each topic that the broker recently reported as unknown: whether an ACL denies access to it, and when that
    /// was checked.
    denials: BTreeMap<String, (bool, Instant)>,
}

impl KafkaLink {
    pub(super) fn new(options: &Options, row_limit: usize) -> Self {
        Self {
            options: options.clone(),
            producer: None,
            avoided: None,
            topics_refreshed_at: Instant::now(),
            requested_topics: BTreeMap::new(),
            batch_size: BatchSize::new(options.batch_size, row_limit),
            deadline_ms: options.send_deadline_ms,
            isolate_until: None,
            denials: BTreeMap::new(),
        }
    }

    /// Takes the producer for one batch. Awaits `connect` only if no producer is connected.
    pub(super) async fn take_producer(
        &mut self,
        connect: impl Future<Output = Result<Producer, TurnError>>,
    ) -> Result<Producer, TurnError> {
        fail::fail_point!("relay-connect", |_| Err(
            messaging::Error::BrokerAway("a fail point".to_owned()).into()
        ));
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => {
                self.topics_refreshed_at = Instant::now();
                connect.await?
            }
        };
        if let Some(avoided) = self.avoided.take() {
            producer.avoid(avoided);
        }

        // A new topic takes a moment to appear in the metadata, so the refresh right after its creation can miss it.
        let requested = self.requested_topics.len();
        self.requested_topics.retain(|_, at| at.elapsed() < TOPIC_REFRESH_INTERVAL);
        if self.requested_topics.len() < requested
            && let Err(error) = producer.refresh_topics(self.options.connect_timeout()).await
        {
            tracing::warn!(%error, "failed to refresh topic metadata");
        }

        self.isolate_until.take_if(|until| *until <= Instant::now());
        producer.send_one_by_one(self.isolate_until.is_some());
        Ok(producer)
    }

    pub(super) fn put_back(&mut self, producer: Producer) {
        self.producer = Some(producer);
    }

    /// Takes the connected producer, if there is one, so that another worker can use it.
    pub(super) fn release_producer(&mut self) -> Option<Producer> {
        self.producer.take()
    }

    pub(super) fn max_rows(&self) -> usize {
        let rows = self.batch_size.rows();
        if self.isolate_until.is_some() { rows.min(ISOLATION_ROWS) } else { rows }
    }

    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.deadline_ms)
    }

    /// Creates the topics that the broker does not know, if `kafka.client.allow_auto_create_topics` is true. In
    /// connector mode, that setting may also be unset. The rows for those topics are sent at a later retry.
    pub(super) async fn create_unknown_topics(
        &mut self,
        setup: &Setup,
        cluster: Option<&str>,
        rows: &[PendingRow<'_>],
        spilled: Option<&Spilled<'_>>,
        outcome: &SendOutcome,
    ) {
        let kafka = &setup.kafka;
        let connector = setup.connector.as_deref();
        if outcome.refused.is_empty() || forbids_topic_creation(kafka) {
            return;
        }

        let mut topics: BTreeSet<&str> = match spilled {
            Some(spilled) => unknown_positions(outcome).map(|position| spilled.topic(position)).collect(),
            None if kafka.creates_topics() => unknown_topics(rows, outcome).collect(),
            None => return,
        };
        topics.retain(|topic| !self.requested_topics.contains_key(*topic));
        if topics.is_empty() {
            return;
        }

        let topics = Vec::from_iter(topics);
        let groups = connector.map(|connector| connector.topic_groups.as_slice()).unwrap_or_default();
        let limit = self.options.connect_timeout();
        let create = async {
            // An idle producer may not have noticed that its brokers' addresses lead to another cluster now.
            if let Some(own) = cluster {
                admin::compare_clusters(kafka, own, admin::cluster_id(kafka, limit).await?.as_deref())?;
            }
            create_missing_topics(kafka, &topics, groups, limit).await
        };
        let created = timeout(limit, create).await;
        self.requested_topics.extend(topics.iter().map(|topic| ((*topic).to_owned(), Instant::now())));

        let error = match created {
            Ok(Ok(())) => return,
            Ok(Err(error)) => telemetry::chain(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(?topics, error, "failed to create missing topics");
    }

    /// Returns the topics that appear to be unknown only because an ACL denies access to them. Queries the broker about
    /// at most one topic per batch, and uses cached results for the others.
    pub(super) async fn denied_topics(
        &mut self,
        kafka: &KafkaOptions,
        rows: &[PendingRow<'_>],
        outcome: &SendOutcome,
    ) -> Vec<String> {
        let is_due = |topic: &&str| {
            self.denials.get(*topic).is_none_or(|(_, checked_at)| checked_at.elapsed() > ACL_CHECK_INTERVAL)
        };
        let has_rested = self.denials.values().all(|(_, checked_at)| checked_at.elapsed() > ACL_CHECK_PAUSE);
        if has_rested && let Some(topic) = unknown_topics(rows, outcome).find(is_due) {
            let denied = admin::is_denied(kafka, topic, ACL_CHECK_TIMEOUT).await.unwrap_or(false);
            self.denials.insert(topic.to_owned(), (denied, Instant::now()));
        }
        self.denials.retain(|_, (_, checked_at)| checked_at.elapsed() < 10 * ACL_CHECK_INTERVAL);
        self.denials.iter().filter(|(_, (denied, _))| *denied).map(|(topic, _)| topic.clone()).collect()
    }

    /// Ends a batch, and adapts the batch size and the send deadline to its outcome. After any failure the producer's
    /// failed clients are closed, so that later records cannot overtake the failed ones.
    pub(super) async fn finish_batch(
        &mut self,
        mut producer: Producer,
        outcome: &SendOutcome,
        found_invalid_row: bool,
    ) {
        let Some(failure) = &outcome.failure else {
            self.batch_size.succeeded(producer.partitions_in_use());
            self.deadline_ms = self.options.send_deadline_ms;
            let timeout = self.options.connect_timeout();
            refresh_unknown_topics(&mut producer, outcome, &mut self.topics_refreshed_at, timeout).await;
            return self.put_back(producer);
        };
        self.avoided = Some(producer.avoided());
        self.producer = producer.recover(self.options.connect_timeout()).await;
        match failure {
            ProducerFailure::Deadline => {
                self.batch_size.missed_deadline();
                self.deadline_ms = (self.deadline_ms * 2).min(self.options.send_deadline_cap_ms);
            }
            ProducerFailure::BadRecord(_) => {
                self.isolate_until = (!found_invalid_row).then(|| Instant::now() + ISOLATION_TIME)
            }
            _ => {}
        }
    }

    pub(super) async fn close(&mut self) {
        if let Some(producer) = self.producer.take() {
            producer.retire().await;
        }
    }
}

/// The topic of each row that was refused because the broker does not know that topic.
fn unknown_topics<'r>(rows: &[PendingRow<'r>], outcome: &SendOutcome) -> impl Iterator<Item = &'r str> {
    unknown_positions(outcome).filter_map(|position| Some(rows.get(position)?.topic))
}

fn unknown_positions(outcome: &SendOutcome) -> impl Iterator<Item = usize> {
    let unknown = outcome.refused.iter().filter(|(_, why)| *why == RefusedReason::UnknownTopic);
    unknown.map(|(position, _)| *position)
}

/// Refreshes the topic metadata if the broker did not know a row's topic. The refresh runs at most once per
/// [`TOPIC_REFRESH_INTERVAL`].
pub(crate) async fn refresh_unknown_topics(
    producer: &mut Producer,
    outcome: &SendOutcome,
    refreshed_at: &mut Instant,
    timeout: Duration,
) {
    if unknown_positions(outcome).next().is_none() || refreshed_at.elapsed() < TOPIC_REFRESH_INTERVAL {
        return;
    }
    *refreshed_at = Instant::now();
    if let Err(error) = producer.refresh_topics(timeout).await {
        tracing::warn!(%error, "failed to refresh topic metadata");
    }
}
