//! Runs the Kafka transactions of a lane, which is a quarter of the shards. Each transaction includes a progress record
//! that lists the transaction's events.

use std::time::Duration;

use events::topic::{self, PROGRESS_PARTITIONS};
use messaging::{
    Error as KafkaError, Headers, KafkaOptions, Partitioner, Record,
    producer::{Producer, ProducerFailure, RefusedReason, SendOutcome},
    reader::{PartitionChunk, read_from},
};
use outbox::{
    Claim, Session,
    lane::{CaughtUp, LANES, Progress},
};
use tokio::time::{Instant, timeout};

use crate::{Setup, TurnError, metrics, routing::cluster};

const _: () = assert!(PROGRESS_PARTITIONS == LANES as usize, "a partition for each lane");

/// Progress records are read and applied in chunks of this size. The limit matters after a database restore, when
/// several days of progress records may have to be read again.
const CHUNK_BYTES: usize = 4 << 20;

/// A worker's state for its lane.
pub(crate) struct Lane {
    pub(crate) number: i16,
    /// The name of the Kafka topic that holds the outbox's progress records.
    topic: String,
}

impl Lane {
    pub(crate) fn new(number: i16) -> Self {
        Self { number, topic: String::new() }
    }

    /// Connects a producer with the lane's transactional id, which makes Kafka fence the previous producer. If earlier
    /// Kafka transactions published rows that are still pending, this marks those rows as published. Returns the new
    /// producer.
    pub(crate) async fn open(&mut self, session: &mut Session, setup: &Setup) -> Result<Producer, TurnError> {
        let Setup { kafka, options, .. } = setup;
        let timeout = options.connect_timeout();
        // Another cluster has no progress records of this outbox, and its producers must not be fenced.
        cluster::check_before_connecting(setup).await?;

        let (source, offset) = session.lane(self.number).await?;
        self.topic = topic::progress(&source);
        let id = format!("brew-relay-{source}-{}", self.number);
        let timeouts = (timeout, options.transaction_timeout());
        let producer = Producer::connect_transactional(kafka, &setup.client_id(), &id, timeouts).await?;
        let caught_up = async {
            cluster::bind(setup, producer.cluster_id()).await?;
            self.catch_up(session, &producer, kafka, offset, timeout).await
        };
        match caught_up.await {
            Ok(CaughtUp { marked, foreign, .. }) => {
                let lane = self.number;
                if marked > 0 {
                    let message = "marked rows that an earlier Kafka transaction had published";
                    tracing::info!(source, lane, rows = marked, "{message}");
                }
                if foreign > 0 {
                    metrics::count_failure(&setup.source.name, "foreign_progress");
                    let message = "ignored progress records of events that this outbox does not have. Unless the \
                        database was restored, another outbox has the same name: run `brewctl outbox rename`";
                    tracing::error!(source, lane, records = foreign, "{message}");
                }
                Ok(producer)
            }
            Err(error) => {
                producer.retire().await;
                Err(error)
            }
        }
    }

    async fn catch_up(
        &self,
        session: &mut Session,
        producer: &Producer,
        kafka: &KafkaOptions,
        mut offset: i64,
        timeout: Duration,
    ) -> Result<CaughtUp, TurnError> {
        let (topic, declared) = (self.topic.clone(), PROGRESS_PARTITIONS);
        match producer.partitions(&topic) {
            None => return Err(KafkaError::NoTopic(topic).into()),
            Some(found) if found != declared => {
                return Err(KafkaError::PartitionCount { topic, found, declared }.into());
            }
            Some(_) => {}
        }
        let mut total = CaughtUp::default();
        loop {
            let start = (self.partition(), offset);
            let PartitionChunk { records, more, .. } =
                read_from(kafka, &topic, start, CHUNK_BYTES, timeout).await?;
            let mut sent = Vec::with_capacity(records.len());
            for record in &records {
                sent.push(serde_json::from_slice(&record.payload).map_err(|_| TurnError::Progress {
                    topic: topic.clone(),
                    partition: record.partition,
                    offset: record.offset,
                })?);
            }
            if let Some(last) = records.last() {
                offset = last.offset + 1;
                let applied =
                    session.mark_progress(self.number, producer.cluster_id(), &sent, offset).await?;
                total.marked += applied.marked;
                total.foreign += applied.foreign;
            }
            if !more {
                return Ok(total);
            }
        }
    }

    /// Ends the Kafka transaction. If `sent` lists events, this writes their progress record, commits, and returns the
    /// offset after that record. If `sent` is `None`, it aborts. If the send has already failed (`outcome.failure`), it
    /// does not commit. When the send, the commit or the abort has failed, this stores the failure in
    /// `outcome` and clears its acks, so that no row is marked.
    pub(crate) async fn end_transaction(
        &self,
        producer: &mut Producer,
        claim: &Claim<'_>,
        sent: Option<Progress>,
        outcome: &mut SendOutcome,
        deadline: Instant,
    ) -> Option<i64> {
        let committed = match (&outcome.failure, sent) {
            // The next producer would abort the transaction too, but it would wait half a second for that.
            (Some(failure @ (ProducerFailure::BadRecord(_) | ProducerFailure::Unauthorized(_))), _) => {
                let _left_to_the_next_producer = producer.abort(time_left(deadline)).await;
                Err(failure.clone())
            }
            (Some(failure), _) => Err(failure.clone()),
            (None, None) => producer.abort(time_left(deadline)).await.map(|()| None).map_err(transient),
            (None, Some(sent)) => self.commit(producer, claim, &sent, deadline).await.map(Some),
        };
        match committed {
            Ok(offset) => offset,
            Err(failure) => {
                outcome.acks.fill(None);
                outcome.failure = Some(failure);
                None
            }
        }
    }

    async fn commit(
        &self,
        producer: &mut Producer,
        claim: &Claim<'_>,
        sent: &Progress,
        deadline: Instant,
    ) -> Result<i64, ProducerFailure> {
        let key = self.key(producer.partitioner());
        let value =
            serde_json::to_vec(sent).map_err(|error| ProducerFailure::Transient(error.to_string()))?;
        let record = Record::new(&self.topic, key.as_bytes(), &value, Headers::default());
        // A cut waits for the claim. Records that were acknowledged after its end could lie above the cut, and the
        // progress record would still get their rows marked.
        let is_alive = timeout(time_left(deadline), claim.check_alive());
        let (outcome, is_alive) = tokio::join!(producer.send(vec![record], deadline), is_alive);
        if !matches!(is_alive, Ok(Ok(()))) {
            return Err(ProducerFailure::Transient("the claim was lost before the commit".to_owned()));
        }
        let (Some(Some(ack)), None) = (outcome.acks.first(), &outcome.failure) else {
            return Err(progress_failure(sent, &outcome));
        };
        let offset = ack.offset + 1;
        fail::fail_point!("relay-progress-acked", |_| std::process::abort());
        producer.commit(time_left(deadline)).await.map_err(transient)?;
        Ok(offset)
    }

    fn partition(&self) -> usize {
        usize::try_from(self.number).unwrap_or_default()
    }

    /// Finds a record key that hashes to the lane's partition of the progress topic.
    fn key(&self, partitioner: Partitioner) -> String {
        let keys = (0_u32..).map(|salt| format!("lane-{}-{salt}", self.number));
        let mut own = keys
            .filter(|key| partitioner.partition_of(key.as_bytes(), PROGRESS_PARTITIONS) == self.partition());
        own.next().unwrap_or_default()
    }
}

fn time_left(deadline: Instant) -> Duration {
    // Allow at least 100 ms, because librdkafka rejects a timeout of zero.
    deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(100))
}

/// Classifies the failure to write a progress record. If the record is too large and lists more than one event, the
/// result is `BadRecord`, which makes the worker retry with fewer rows.
fn progress_failure(sent: &Progress, outcome: &SendOutcome) -> ProducerFailure {
    let why = format!("failed to write the progress record: {}", outcome.why().unwrap_or_default());
    let too_large = matches!(outcome.failure, Some(ProducerFailure::BadRecord(_)))
        || outcome.refused.iter().any(|(_, reason)| matches!(reason, RefusedReason::TooLarge { .. }));
    if too_large && sent.event_count() > 1 {
        ProducerFailure::BadRecord(why)
    } else {
        ProducerFailure::Transient(why)
    }
}

fn transient(error: KafkaError) -> ProducerFailure {
    ProducerFailure::Transient(telemetry::chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lane_uses_a_record_key_that_hashes_to_its_own_partition() {
        for number in 0..LANES {
            let lane = Lane::new(number);
            for partitioner in [Partitioner::Murmur2, Partitioner::Crc32] {
                let key = lane.key(partitioner);
                assert_eq!(partitioner.partition_of(key.as_bytes(), PROGRESS_PARTITIONS), lane.partition());
            }
        }
    }
}
