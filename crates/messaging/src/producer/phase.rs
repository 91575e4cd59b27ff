//! Splits a batch into groups of records, called phases. Each phase is sent and acknowledged before the next one
//! starts.

use std::collections::{BTreeMap, BTreeSet};

use events::topic;
use tokio::time::Instant;

use super::{
    Ack, Client, Producer, RefusedReason,
    pool::Lease,
    selection::{Candidate, Limits, Selection, select},
    topics::{PartitionId, Target},
};
use crate::Record;

/// A generous estimate of the protocol overhead per record.
const OVERHEAD_BYTES: usize = 1024;
/// The limit per connection until the producer has timed a request.
const INITIAL_REQUESTS: u32 = 8;

/// The records of one call to [`Producer::send`], with their acks and refusals so far.
pub(super) struct Batch<'a> {
    pub(super) records: Vec<Record<'a>>,
    /// An entry is `None` if the record's topic is unknown.
    pub(super) partitions: Vec<Option<PartitionId>>,
    pub(super) acks: Vec<Option<Ack>>,
    /// The records that the caller, librdkafka or the broker has refused.
    pub(super) faults: BTreeMap<usize, RefusedReason>,
    /// Whether a partition has not answered in time. Its record may still be in flight.
    pub(super) has_unresponsive: bool,
    pub(super) started: Instant,
    pub(super) deadline: Instant,
}

/// The records of a batch that have no ack. Records behind a refused one of their key are in neither list.
pub(super) struct Remainder {
    pub(super) sendable: Vec<Sendable>,
    pub(super) refused: Vec<(usize, RefusedReason)>,
}

#[derive(Clone, Copy)]
pub(super) struct Sendable {
    position: usize,
    partition: PartitionId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One record for each refused partition whose backoff has expired. The first client sends them, because a client
    /// that fails must be closed, and a whole pool is expensive to replace.
    Retry,
    /// One record for each cold partition.
    Cold,
    /// Any number of records for warm partitions.
    Warm,
}

pub(super) struct Phase<'a> {
    pub(super) kind: Kind,
    pub(super) clients: Vec<&'a Client>,
    pub(super) selection: Selection<'a>,
}

impl Phase<'_> {
    pub(super) fn client_of(&self, target: Target) -> &Client {
        self.clients[target.connection.client]
    }

    /// The clients that have a record in this phase.
    pub(super) fn senders(&self) -> Vec<&Client> {
        let indexes: BTreeSet<_> =
            self.selection.chosen.iter().map(|one| one.target.connection.client).collect();
        indexes.into_iter().map(|index| self.clients[index]).collect()
    }
}

impl Producer {
    /// Chooses the records to send next, or returns `None` if no record can be sent.
    ///
    /// A partition is **cold** if its client has had no ack from it in the last hour, or if its backoff has just
    /// expired. Otherwise it is **warm**. All other records wait until no cold partition remains.
    pub(super) fn next_phase<'a, 'r: 'a>(
        &mut self,
        batch: &Batch<'r>,
        lease: &'a Lease,
        first: &'a Client,
    ) -> Option<Phase<'a>> {
        let Remainder { sendable, .. } = self.remainder(batch);
        if sendable.is_empty() {
            return None;
        }
        let candidate = |Sendable { position, .. }, target| {
            let record = &batch.records[position];
            Candidate { position, key: record.key, bytes: record.bytes(), target }
        };
        let unlimited =
            Limits { bytes: usize::MAX, requests_per_connection: self.requests_that_fit(batch.deadline) };

        if lease.is_open() {
            let mut refused = self.backoffs_by_partition();
            // On one client, an unresponsive partition would hold up the retries of its broker's other partitions.
            refused.retain(|_, backoff| backoff.is_for_refusal());
            let retried = sendable.iter().filter(|one| refused.contains_key(&one.partition));
            let retries = first_of_each_partition(
                retried.map(|one| candidate(*one, self.topics.target_on_first_client(one.partition))),
            );
            if !retries.is_empty() {
                return Some(Phase {
                    kind: Kind::Retry,
                    clients: vec![first],
                    selection: select(retries, unlimited),
                });
            }
        }

        // A partition may move to another client here. Its sent records are acknowledged, or else it is skipped.
        let clients = lease.clients(first);
        self.topics.set_clients(&Vec::from_iter(clients.iter().map(|client| client.id)));
        let candidates: Vec<_> =
            sendable.into_iter().map(|one| candidate(one, self.topics.target(one.partition))).collect();

        // Only a phase with one record per partition has an ack timeout, and ends a backoff.
        let backoffs = self.backoffs_by_partition();
        let is_cold = |Candidate { target, .. }: &Candidate<'_>| {
            let client = clients[target.connection.client];
            self.one_by_one
                || backoffs.contains_key(&target.partition)
                || !self.topics.is_warm(target.partition, client.id, batch.started)
        };
        let cold = first_of_each_partition(candidates.iter().copied().filter(is_cold));
        if !cold.is_empty() {
            return Some(Phase { kind: Kind::Cold, clients, selection: select(cold, unlimited) });
        }

        let window = Limits { bytes: self.acks.throttle().window_bytes, ..unlimited };
        Some(Phase { kind: Kind::Warm, clients, selection: select(candidates, window) })
    }

    /// After a record is refused, no later record with its key is sent, even to another topic.
    pub(super) fn remainder(&self, batch: &Batch<'_>) -> Remainder {
        let backoffs = self.backoffs_by_partition();
        let check = |position: usize| {
            if let Some(fault) = batch.faults.get(&position) {
                return Err(fault.clone());
            }
            let partition = self.check_sendable(&batch.records[position], batch.partitions[position])?;
            match backoffs.get(&partition).filter(|backoff| backoff.is_active(batch.started)) {
                Some(backoff) => Err(RefusedReason::PartitionAway(backoff.reason)),
                None => Ok(Sendable { position, partition }),
            }
        };

        let mut remainder = Remainder { sendable: Vec::new(), refused: Vec::new() };
        let mut blocked_keys = BTreeSet::new();
        for (position, record) in batch.records.iter().enumerate() {
            if batch.acks[position].is_some() || blocked_keys.contains(record.key) {
                continue;
            }
            match check(position) {
                Ok(sendable) => remainder.sendable.push(sendable),
                Err(reason) => {
                    remainder.refused.push((position, reason));
                    blocked_keys.insert(record.key);
                }
            }
        }
        remainder
    }

    /// How many requests a connection can serve in a quarter of the remaining time. The rest allows for a slowdown.
    pub(super) fn requests_that_fit(&self, deadline: Instant) -> u32 {
        let time = deadline.saturating_duration_since(Instant::now()) / 4;
        self.request_time.map_or(INITIAL_REQUESTS, |each| (time.div_duration_f64(each) as u32).max(1))
    }

    fn check_sendable(
        &self,
        record: &Record<'_>,
        partition: Option<PartitionId>,
    ) -> Result<PartitionId, RefusedReason> {
        let bytes = record.bytes() + OVERHEAD_BYTES;
        if bytes > self.options.max_message_bytes {
            return Err(RefusedReason::TooLarge { bytes, limit: self.options.max_message_bytes });
        }
        partition.ok_or_else(|| match topic::is_name(record.topic) {
            true => RefusedReason::UnknownTopic,
            false => RefusedReason::TopicName,
        })
    }
}

fn first_of_each_partition<'a>(candidates: impl Iterator<Item = Candidate<'a>>) -> Vec<Candidate<'a>> {
    let mut seen = BTreeSet::new();
    candidates.filter(|candidate| seen.insert(candidate.target.partition)).collect()
}
