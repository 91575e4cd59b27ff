//! Counting acks: one shared table a batch, no future a record.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rdkafka::{
    ClientContext, Message,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode},
    producer::{DeliveryResult, NoCustomPartitioner, ProducerContext},
};

use super::failure::{self, ProducerFailure};
use crate::client_log;

/// Where the broker has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// In which partition.
    pub partition: i32,
    /// At which offset.
    pub offset: i64,
}

impl Ack {
    /// What a client's report of success says. Without an offset it is a guess, from a sequence number that the broker
    /// says it has seen: the broker gives the offset of what it has.
    pub(super) fn certain(partition: i32, offset: i64) -> Result<Self, ProducerFailure> {
        if offset < 0 {
            return Err(ProducerFailure::Transient("acknowledged without an offset".to_owned()));
        }
        fail::fail_point!("producer-acked", |_| std::process::abort());
        Ok(Self { partition, offset })
    }
}

/// The batch that is under way. A producer has one at a time and is retired after an error, so a late report never
/// meets the next batch.
#[derive(Clone, Default)]
pub(super) struct Acks(Arc<Mutex<Batch>>);

#[derive(Default)]
struct Batch {
    acks: Vec<Option<Ack>>,
    outstanding: usize,
    failure: Option<ProducerFailure>,
    /// Records that were not taken, with what the broker says of them.
    failed: Vec<(usize, ProducerFailure)>,
    /// Nobody waits for a report on these any more.
    given_up: BTreeSet<usize>,
    reports: usize,
    refused_connection: Option<crate::Error>,
}

impl Acks {
    pub(super) fn begin(&self, records: usize) {
        *self.batch() = Batch { acks: vec![None; records], ..Batch::default() };
    }

    /// So many more records will be reported on.
    pub(super) fn expect(&self, records: usize) {
        self.batch().outstanding += records;
    }

    /// So many of them will not, since they were not enqueued.
    pub(super) fn expect_fewer(&self, records: usize) {
        let mut batch = self.batch();
        batch.outstanding = batch.outstanding.saturating_sub(records);
    }

    /// How many reports are still to come.
    pub(super) fn outstanding(&self) -> usize {
        self.batch().outstanding
    }

    /// The first error.
    pub(super) fn failure(&self) -> Option<ProducerFailure> {
        self.batch().failure.clone()
    }

    /// Records that the broker or the client would not take, and why.
    pub(super) fn failed(&self) -> Vec<(usize, ProducerFailure)> {
        self.batch().failed.clone()
    }

    /// A report that has not come is not waited for; if it is a good one, it counts all the same. False if it was not
    /// waited for anyway.
    pub(super) fn give_up(&self, position: usize) -> bool {
        let mut batch = self.batch();
        let new = batch.given_up.insert(position);
        if new {
            batch.outstanding = batch.outstanding.saturating_sub(1);
        }
        new
    }

    /// How many reports came since the batch began, on records, errors and what the clients log.
    pub(super) fn reports(&self) -> usize {
        self.batch().reports
    }

    pub(super) fn take_refused_connection(&self) -> Option<crate::Error> {
        self.batch().refused_connection.take()
    }

    pub(super) fn so_far(&self) -> Vec<Option<Ack>> {
        self.batch().acks.clone()
    }

    fn batch(&self) -> MutexGuard<'_, Batch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Acks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.batch().reports += 1;
        client_log::line(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.batch().reports += 1;
        if let Some(refusal) = crate::Error::refused_connection(&error) {
            self.batch().refused_connection = Some(refusal);
        }
        client_log::error(&error, reason);
    }
}

impl ProducerContext<NoCustomPartitioner> for Acks {
    type DeliveryOpaque = usize;

    /// Runs where the client is polled.
    fn delivery(&self, result: &DeliveryResult<'_>, position: usize) {
        let mut batch = self.batch();
        batch.reports += 1;
        let given_up = !batch.given_up.is_empty() && batch.given_up.contains(&position);
        if !given_up {
            batch.outstanding = batch.outstanding.saturating_sub(1);
        }
        match result {
            Ok(message) => match Ack::certain(message.partition(), message.offset()) {
                Ok(ack) => {
                    if let Some(slot) = batch.acks.get_mut(position) {
                        *slot = Some(ack);
                    }
                }
                Err(failure) => drop(batch.failure.get_or_insert(failure)),
            },
            Err(_) if given_up => {}
            Err((error, _)) => {
                let failure = failure::of_delivery(error);
                // Another record of its request is the bad one.
                if error.rdkafka_error_code() != Some(RDKafkaErrorCode::InvalidDifferentRecord) {
                    batch.failed.push((position, failure.clone()));
                }
                batch.failure.get_or_insert(failure);
            }
        }
    }
}
