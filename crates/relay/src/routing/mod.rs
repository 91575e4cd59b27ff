//! Sends every mode's records to the partitions that the outbox's stored layouts give them. See
//! `docs/design/partitions.md`.
//!
//! 1. The mode reads the outbox's stamp before the batch.
//! 2. [`Routes::find`] compares the [`cluster`], and takes the [`layouts`] that were read under that stamp.
//! 3. [`Routes::send`] names each record's partition, and adds the header of a key that has moved.
//! 4. An ack counts only if the cluster and the topic are still the same. A WAL stream holds no shard lock, so
//!    [`Routes::send_streamed`] also requires the same stamp.

pub(crate) mod cluster;
mod layouts;
mod restore_check;

use std::collections::{BTreeMap, BTreeSet};

use messaging::{
    Record,
    producer::{Producer, ProducerFailure, RefusedReason, SendOutcome},
};
use outbox::kafka::Stamp;
use tokio::time::{Instant, timeout};
use tokio_postgres::Client;

use crate::{Setup, TurnError};
pub(crate) use layouts::Layouts;
use layouts::Route;

/// The layouts of one batch's topics.
pub(crate) struct Routes<'a> {
    setup: &'a Setup,
    stamp: &'a Stamp,
    by_topic: BTreeMap<String, Route>,
}

impl<'a> Routes<'a> {
    /// Sends no request if each topic has been used under `stamp`. After an error, close the producer.
    pub(crate) async fn find(
        setup: &'a Setup,
        stamp: &'a Stamp,
        producer: &mut Producer,
        mut topics: BTreeSet<&str>,
    ) -> Result<Self, TurnError> {
        cluster::check_for_batch(setup, stamp, producer.cluster_id()).await?;

        // The producer itself refuses the records of a missing topic.
        topics.retain(|topic| producer.partitions(topic).is_some());
        let by_topic = layouts::routes(setup, stamp, producer, &topics).await?;
        Ok(Self { setup, stamp, by_topic })
    }

    /// Like [`Producer::send_except`].
    pub(crate) async fn send(
        &self,
        producer: &mut Producer,
        mut skip: BTreeMap<usize, RefusedReason>,
        mut records: Vec<Record<'_>>,
        deadline: Instant,
    ) -> SendOutcome {
        let topics = Vec::from_iter(records.iter().map(|record| record.topic));
        let mut first = 0;
        for same_topic in records.chunk_by_mut(|one, next| one.topic == next.topic) {
            if let Err(reason) = self.route(producer, same_topic) {
                for position in first..first + same_topic.len() {
                    skip.entry(position).or_insert_with(|| reason.clone());
                }
            }
            first += same_topic.len();
        }

        fail::fail_point!("relay-routed");
        let mut outcome = producer.send_except(skip, records, deadline).await;
        if outcome.acks.iter().any(Option::is_some) {
            self.void_misplaced_acks(producer, &topics, &mut outcome).await;
        }
        outcome
    }

    /// Sends a batch of a WAL stream. `stamp_now` must query the stamp when it is first polled.
    pub(crate) async fn send_streamed(
        &self,
        producer: &mut Producer,
        records: Vec<Record<'_>>,
        deadline: Instant,
        stamp_now: impl Future<Output = Result<Option<Stamp>, outbox::Error>>,
    ) -> Result<SendOutcome, outbox::Error> {
        let mut outcome = self.send(producer, BTreeMap::new(), records, deadline).await;
        // The records may lie above a cut, where no consumer waits for them.
        if outcome.acks.iter().any(Option::is_some) && stamp_now.await?.as_ref() != Some(self.stamp) {
            let source = &self.setup.source.name;
            tracing::info!(source, "the outbox's layouts may have changed during a batch; sending it again");
            outcome.acks.fill(None);
        }
        Ok(outcome)
    }

    /// `records` must not be empty, and must have one topic.
    fn route(&self, producer: &Producer, records: &mut [Record<'_>]) -> Result<(), RefusedReason> {
        let topic = records[0].topic;
        let Some(known) = producer.partitions(topic) else { return Ok(()) };
        match self.by_topic.get(topic) {
            Some(Ok(layout)) if layout.partitions <= known => {
                records.iter_mut().for_each(|record| layout.route(record));
                Ok(())
            }
            Some(Err(problem)) => Err(RefusedReason::Layout(problem.clone())),
            // The stamp or the producer's metadata is outdated. This reason leaves the rows to the next batch.
            Some(Ok(_)) | None => Err(RefusedReason::QueueFull),
        }
    }

    /// Removes the acks from another cluster or from a recreated topic. `topics` has each record's topic.
    async fn void_misplaced_acks(&self, producer: &mut Producer, topics: &[&str], outcome: &mut SendOutcome) {
        let routed = Vec::from_iter(self.by_topic.keys().map(String::as_str));
        producer.verify_topics(&routed).await;
        if producer.check_cluster().await.is_err() {
            *outcome = SendOutcome::in_other_cluster(topics.len());
            return;
        }

        for (topic, route) in &self.by_topic {
            if let (Ok(layout), Some(found)) = (route, producer.description(topic))
                && layout.is_of_deleted_topic(found)
            {
                self.setup.layouts.forget(topic);
                let acks = outcome.acks.iter_mut().zip(topics);
                acks.filter(|(_, own)| **own == topic.as_str()).for_each(|(ack, _)| *ack = None);
                // The failure replaces the producer, and prevents the commit of a Kafka transaction.
                outcome.failure.get_or_insert(ProducerFailure::Topic(format!("{topic} was recreated")));
            }
        }
    }
}

/// Collects a batch's topics. `collect` would first sort all of them.
pub(crate) fn distinct<'t>(topics: impl Iterator<Item = &'t str>) -> BTreeSet<&'t str> {
    let mut distinct = BTreeSet::new();
    distinct.extend(topics);
    distinct
}

/// Runs `work` outside the claim's transaction, so that its writes commit before the batch is sent.
async fn with_client<T>(
    setup: &Setup,
    work: impl AsyncFnOnce(&mut Client) -> Result<T, outbox::Error>,
) -> Result<T, outbox::Error> {
    let limit = 2 * setup.options.connect_timeout();
    Box::pin(timeout(limit, setup.with_client(work))).await.unwrap_or(Err(outbox::Error::Silent(limit)))
}
