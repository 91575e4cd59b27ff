//! Collects a batch's delivery reports in one shared list, so that the producer does not need a future for each record.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use rdkafka::{
    ClientContext, Message,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode},
    producer::{DeliveryResult, NoCustomPartitioner, ProducerContext},
};

use super::{
    failure::{self, ProducerFailure},
    refusals::Refusal,
    throttle::{Statistics, Throttle},
};
use crate::{client_log, native, send_failure::KafkaError::InvalidTimestamp};

pub(super) type BrokerId = i32;

/// The position at which the broker stored a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// The record's partition.
    pub partition: i32,
    /// The record's offset in that partition.
    pub offset: i64,
}

impl Ack {
    /// Builds an ack from a successful delivery report, or fails if the report has no offset. The broker returns the
    /// offset of every record that it has stored. A report without an offset means that librdkafka only inferred
    /// success from a duplicate sequence number.
    pub(super) fn from_report(partition: i32, offset: i64) -> Result<Self, ProducerFailure> {
        if offset < 0 {
            return Err(ProducerFailure::Transient("acknowledged without an offset".to_owned()));
        }
        fail::fail_point!("producer-acked", |_| std::process::abort());
        Ok(Self { partition, offset })
    }
}

/// The delivery state of the current batch, for all of a producer's clients. A producer sends one batch at a time and
/// is closed after an error, so a late report is never counted for the next batch.
#[derive(Clone, Default)]
pub(super) struct Acks {
    batch: Arc<Mutex<Batch>>,
    throttle: Arc<Mutex<Throttle>>,
    has_lost_connection: Arc<AtomicBool>,
}

#[derive(Default)]
struct Batch {
    acks: Vec<Option<Ack>>,
    /// The broker that sent each ack.
    brokers: Vec<Option<BrokerId>>,
    outstanding: usize,
    failure: Option<ProducerFailure>,
    /// The index and the error of each record whose delivery failed.
    failed: Vec<(usize, ProducerFailure)>,
    /// The indexes of the records whose reports are no longer awaited.
    abandoned: BTreeSet<usize>,
    refusals: BTreeSet<Refusal>,
    event_count: usize,
    refused_connection: Option<crate::Error>,
}

impl Acks {
    pub(super) fn begin(&self, records: usize) {
        *self.batch() = Batch { acks: vec![None; records], brokers: vec![None; records], ..Batch::default() };
    }

    /// Raises the number of outstanding delivery reports by `records`.
    pub(super) fn expect(&self, records: usize) {
        self.batch().outstanding += records;
    }

    /// Lowers the number of outstanding delivery reports by `records`. Use this for records that were not enqueued.
    pub(super) fn expect_fewer(&self, records: usize) {
        let mut batch = self.batch();
        batch.outstanding = batch.outstanding.saturating_sub(records);
    }

    /// The number of delivery reports that are still awaited.
    pub(super) fn outstanding(&self) -> usize {
        self.batch().outstanding
    }

    /// The batch's first error, or its rejection of a record.
    pub(super) fn failure(&self) -> Option<ProducerFailure> {
        self.batch().failure.clone()
    }

    /// The records that the broker or librdkafka rejected, each with its error.
    pub(super) fn failed(&self) -> Vec<(usize, ProducerFailure)> {
        self.batch().failed.clone()
    }

    /// Stops waiting for a record's delivery report. The record's ack is still recorded if it arrives before the batch
    /// ends. Returns false if the record had already been abandoned.
    pub(super) fn abandon(&self, position: usize) -> bool {
        let mut batch = self.batch();
        let new = batch.abandoned.insert(position);
        if new {
            batch.outstanding = batch.outstanding.saturating_sub(1);
        }
        new
    }

    /// The number of delivery reports, errors and log lines since the batch began.
    pub(super) fn event_count(&self) -> usize {
        self.batch().event_count
    }

    pub(super) fn take_refused_connection(&self) -> Option<crate::Error> {
        self.batch().refused_connection.take()
    }

    /// Whether a client has lost a connection since the last call.
    pub(super) fn take_lost_connection(&self) -> bool {
        self.has_lost_connection.swap(false, Relaxed)
    }

    pub(super) fn snapshot(&self) -> Vec<Option<Ack>> {
        self.batch().acks.clone()
    }

    pub(super) fn brokers(&self) -> Vec<Option<BrokerId>> {
        self.batch().brokers.clone()
    }

    pub(super) fn refusals(&self) -> BTreeSet<Refusal> {
        self.batch().refusals.clone()
    }

    /// An invalid timestamp concerns the whole topic only if it comes from this machine's clock.
    pub(super) fn blame_records_for_timestamps(&self) {
        let Batch { refusals, failed, .. } = &mut *self.batch();
        let Some(refusal) = refusals.extract_if(.., |refusal| refusal.error() == InvalidTimestamp).last()
        else {
            return;
        };
        for (_, failure) in failed {
            if let ProducerFailure::BadRecord(reason) = failure {
                *reason += &format!("; {}: {}", refusal.topic, refusal.reason);
            }
        }
    }

    pub(super) fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn batch(&self) -> MutexGuard<'_, Batch> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Acks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.batch().event_count += 1;
        self.batch().refusals.extend(Refusal::from_log(facility, message));
        client_log::line(level, facility, message);
    }

    fn stats_raw(&self, json: &[u8]) {
        self.batch().event_count += 1;
        // Parse before locking, because every phase needs that lock.
        if let Some(statistics) = Statistics::parse(json) {
            self.throttle().record(statistics);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.batch().event_count += 1;
        if let Some(RDKafkaErrorCode::BrokerTransportFailure | RDKafkaErrorCode::AllBrokersDown) =
            error.rdkafka_error_code()
        {
            self.has_lost_connection.store(true, Relaxed);
        }
        if let Some(refusal) = crate::Error::refused_connection(&error) {
            self.batch().refused_connection = Some(refusal);
        }
        client_log::error(&error, reason);
    }
}

impl ProducerContext<NoCustomPartitioner> for Acks {
    type DeliveryOpaque = usize;

    /// Handles one delivery report. librdkafka calls this on the thread that polls the client.
    fn delivery(&self, result: &DeliveryResult<'_>, position: usize) {
        let mut batch = self.batch();
        batch.event_count += 1;
        let abandoned = !batch.abandoned.is_empty() && batch.abandoned.contains(&position);
        if !abandoned {
            batch.outstanding = batch.outstanding.saturating_sub(1);
        }
        match result {
            Ok(message) => match Ack::from_report(message.partition(), message.offset()) {
                Ok(ack) => {
                    if let Some(slot) = batch.acks.get_mut(position) {
                        *slot = Some(ack);
                        batch.brokers[position] = native::broker_of(message);
                    }
                }
                Err(failure) => drop(batch.failure.get_or_insert(failure)),
            },
            Err(_) if abandoned => {}
            Err((error, _)) => {
                let failure = failure::from_delivery_error(error);
                // `InvalidDifferentRecord` means that another record in the same request is the invalid one.
                if error.rdkafka_error_code() != Some(RDKafkaErrorCode::InvalidDifferentRecord) {
                    batch.failed.push((position, failure.clone()));
                }
                // In a transaction, librdkafka reports the purged records before the record that caused the purge.
                if batch.failure.is_none() || matches!(failure, ProducerFailure::BadRecord(_)) {
                    batch.failure = Some(failure);
                }
            }
        }
    }
}
