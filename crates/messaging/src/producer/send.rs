//! Sends a batch phase by phase, and waits for each phase's acks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rdkafka::producer::{BaseRecord, Producer as _, PurgeConfig};
use tokio::time::Instant;

use super::{
    ACK_POLL_INTERVAL, Client, Damage, Producer, ProducerFailure, RefusedReason, SendOutcome, failure,
    partition_backoff::{AckTimeout, Responses},
    phase::{Batch, Kind, Phase},
    selection::{Candidate, load_of},
    topics::PartitionId,
};
use crate::{Record, send_failure::KafkaError};

/// The maximum number of phases per batch that send one record to each partition. A batch needs only a few, unless
/// its records are sent one by one.
const MAX_LONE_PHASES: usize = 32;

/// In the second half of its time, a batch ends unless this many requests still fit. librdkafka can split a
/// partition's records into several requests.
const MIN_LATE_REQUESTS: u32 = 2;

/// After a partition has refused a write, the wait for acks ends once no other partition has answered for this long.
const REFUSAL_WAIT: Duration = Duration::from_millis(200);

/// After an error, the producer waits this long for the requests that are still in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a batch has no further phase.
enum End {
    Finished,
    /// The remaining records could miss the deadline.
    Late,
    Failed(ProducerFailure),
}

impl Producer {
    pub(super) async fn send_batch(&mut self, mut batch: Batch<'_>) -> SendOutcome {
        self.acks.begin(batch.records.len());
        let end = self.send_phases(&mut batch).await;

        let mut refused = self.remainder(&batch).refused;
        if matches!(end, End::Late) {
            refuse_unsent(&batch, &mut refused);
        }
        let failure = match end {
            End::Failed(failure) => Some(failure),
            End::Finished | End::Late => batch.has_unresponsive.then_some(ProducerFailure::Silent),
        };
        SendOutcome { acks: batch.acks, refused, failure }
    }

    async fn send_phases(&mut self, batch: &mut Batch<'_>) -> End {
        let first = Arc::clone(&self.first);
        let mut lone_phases = 0;

        while lone_phases < MAX_LONE_PHASES {
            let lease = self.pool.lease().await;
            let Some(phase) = self.next_phase(batch, &lease, &first) else { break };

            if let Err(failure) = self.send_phase(batch, &phase).await {
                let failure = self.find_cause(batch, failure);
                self.record_damage(&phase, &failure);
                return End::Failed(failure);
            }
            if phase.kind != Kind::Warm {
                lone_phases += 1;
                if self.back_off_unresponsive(batch, &phase) {
                    batch.has_unresponsive = true;
                    self.record_damage(&phase, &ProducerFailure::Silent);
                }
            }

            if self.is_late(batch, &phase) {
                return End::Late;
            }
        }
        End::Finished
    }

    async fn send_phase(&mut self, batch: &mut Batch<'_>, phase: &Phase<'_>) -> Result<(), ProducerFailure> {
        let Phase { kind, clients, selection } = phase;
        self.announce_added_partitions(phase).await;
        let mut responses = Responses::none_yet();
        let ack_timeout = (*kind != Kind::Warm).then(|| self.ack_timeout(batch, phase));

        let enqueued = self.enqueue(batch, phase);
        let waited = self.wait_for_acks(&phase.senders(), batch.deadline, ack_timeout, &mut responses).await;
        batch.acks = self.acks.snapshot();
        let result = self.check_phase(batch, phase, enqueued.and(waited));

        let took = responses.started.elapsed();
        tracing::trace!(
            records = selection.chosen.len(),
            clients = clients.len(),
            requests_in_turn = selection.load.per_connection,
            ?kind,
            ?took,
            "sent a phase"
        );
        self.acks.throttle().adapt_window(selection.fills_window, took);
        match result {
            // The first client may have had to connect, so its time says nothing about the pool.
            _ if *kind == Kind::Retry => {}
            Ok(()) => self.adapt_to_speed(phase, responses),
            Err(_) => {
                let answered = selection.chosen.iter().filter(|one| batch.acks[one.position].is_some());
                self.request_time = responses.time_each(load_of(answered.map(|one| one.target)));
            }
        }
        result
    }

    fn is_late(&self, batch: &Batch<'_>, phase: &Phase<'_>) -> bool {
        let half_time = batch.started + batch.deadline.saturating_duration_since(batch.started) / 2;
        let is_slow = !phase.selection.postponed.is_empty()
            || self.is_throttled()
            || self.requests_that_fit(batch.deadline) < MIN_LATE_REQUESTS;

        is_slow && Instant::now() > half_time
    }

    fn record_damage(&mut self, phase: &Phase<'_>, failure: &ProducerFailure) {
        let is_refusal = matches!(
            failure,
            ProducerFailure::Unauthorized(_) | ProducerFailure::Topic(_) | ProducerFailure::Silent
        );
        let damage =
            if phase.kind == Kind::Retry && is_refusal { Damage::FirstClient } else { Damage::AllClients };
        self.damage = self.damage.max(damage);
    }

    /// Blames the partitions or the records that the broker has refused. Returns the most specific failure.
    fn find_cause(&mut self, batch: &mut Batch<'_>, failure: ProducerFailure) -> ProducerFailure {
        if batch.records.iter().any(|record| record.timestamp_ms.is_some()) {
            self.acks.blame_records_for_timestamps();
        }

        self.back_off_refusing().unwrap_or_else(|| {
            self.blame_records(batch);
            failure
        })
    }

    /// One bad record makes every record in its request fail. A record is therefore blamed only if no other record
    /// failed in its partition.
    fn blame_records(&self, batch: &mut Batch<'_>) {
        let mut failed: BTreeMap<PartitionId, Vec<(usize, ProducerFailure)>> = BTreeMap::new();
        for (position, failure) in self.acks.failed() {
            if let Some(partition) = batch.partitions[position] {
                failed.entry(partition).or_default().push((position, failure));
            }
        }

        for (partition, failed) in failed {
            match failed.as_slice() {
                [(position, ProducerFailure::BadRecord(reason))] => {
                    let Record { key, payload, .. } = batch.records[*position];
                    let reason =
                        format!("{reason}; its key and value have {} bytes", key.len() + payload.len());
                    batch.faults.insert(*position, RefusedReason::Rejected(reason));
                }
                [(_, ProducerFailure::BadRecord(why)), ..] => tracing::warn!(
                    topic = self.topics.name(partition),
                    why,
                    fix = KafkaError::parse(why).fix(),
                    "the broker rejected a request with several records"
                ),
                _ => {}
            }
        }
    }

    /// Times the phase's requests, and asks for more clients if they waited behind each other.
    fn adapt_to_speed(&mut self, phase: &Phase<'_>, responses: Responses) {
        let load = phase.selection.load;
        let Some(request_time) = responses.time_each(load) else { return };
        // The estimate falls gradually, because this phase may have missed the slowest broker.
        self.request_time = Some(request_time.max(self.request_time.unwrap_or_default() * 3 / 4));

        // More clients would share the same quota.
        if !self.is_throttled() {
            // The pool's own linger must not be a reason to keep the pool.
            let linger = if phase.clients.len() > 1 { self.pool.own_linger } else { Duration::ZERO };
            let without_linger = request_time.saturating_sub(linger / load.per_connection);
            self.pool.observe(load, without_linger, || self.topics.demand(Instant::now()));
        }
    }

    /// Waits until all delivery reports have arrived, an error occurs or `deadline` passes. Also returns `Ok` when the
    /// optional `ack_timeout` expires, so that the caller can skip the partitions that have not responded.
    async fn wait_for_acks(
        &self,
        clients: &[&Client],
        deadline: Instant,
        ack_timeout: Option<AckTimeout>,
        responses: &mut Responses,
    ) -> Result<(), ProducerFailure> {
        let mut missing_reports = self.acks.outstanding();
        let mut known_refusals = 0;
        loop {
            tokio::time::sleep(ACK_POLL_INTERVAL).await;
            clients.iter().for_each(|client| client.poll_events());
            // Read this first, because another thread can handle a failed report between the two reads.
            let outstanding = self.acks.outstanding();
            if let Some(failure) = self.acks.failure() {
                self.drain_in_flight(clients, deadline).await;
                return Err(self.acks.failure().unwrap_or(failure));
            }

            let refusals = self.acks.refusals().len();
            if outstanding < missing_reports || refusals > known_refusals {
                missing_reports = outstanding;
                known_refusals = refusals;
                responses.record();
            }
            if outstanding == 0 {
                return Ok(());
            }

            if Instant::now() >= deadline + self.acks.throttle().extra_time() {
                self.drain_in_flight(clients, deadline).await;
                return Err(ProducerFailure::Deadline);
            }
            if refusals > 0 && responses.silent_since().elapsed() > REFUSAL_WAIT {
                self.drain_in_flight(clients, deadline).await;
                return Err(ProducerFailure::Silent);
            }
            if ack_timeout.is_some_and(|timeout| timeout.has_expired(*responses, deadline))
                && !self.is_throttled()
            {
                return Ok(());
            }
        }
    }

    /// Runs after an error. Discards the records in librdkafka's queue, and waits up to [`DRAIN_TIMEOUT`] for the
    /// requests in flight, or longer after throttling. Records that are acknowledged meanwhile need not be sent
    /// again.
    async fn drain_in_flight(&self, clients: &[&Client], deadline: Instant) {
        for client in clients {
            client.handle.purge(PurgeConfig::default().queue().non_blocking());
            client.poll_events();
        }

        let now = Instant::now();
        // With the default settings, a whole send thus stays within a CDC leader's session timeout.
        let until = deadline.clamp(now, now + DRAIN_TIMEOUT) + self.acks.throttle().extra_time() / 2;
        while self.acks.outstanding() > 0 && Instant::now() < until {
            tokio::time::sleep(ACK_POLL_INTERVAL).await;
            clients.iter().for_each(|client| client.poll_events());
        }
    }

    fn enqueue(&self, batch: &mut Batch<'_>, phase: &Phase<'_>) -> Result<(), ProducerFailure> {
        let chosen = &phase.selection.chosen;
        self.acks.expect(chosen.len());
        let timestamp_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let timestamp_ms = i64::try_from(timestamp_ms).unwrap_or(i64::MAX);

        // The records are sorted by partition, so a key's earlier record for another topic can come later.
        let mut blocked_from: BTreeMap<&[u8], usize> = BTreeMap::new();
        for (enqueued, candidate) in chosen.iter().enumerate() {
            let Candidate { position, key, target, .. } = *candidate;
            if blocked_from.get(key).is_some_and(|failed| *failed < position) {
                self.acks.abandon(position);
                continue;
            }

            let record = base_record(&mut batch.records[position], candidate, timestamp_ms);
            let Err((error, _)) = phase.client_of(target).handle.send(record) else {
                fail::fail_point!("producer-enqueued", |_| std::process::abort());
                continue;
            };
            self.acks.abandon(position);
            blocked_from.insert(key, position);
            match failure::from_enqueue_error(&error, self.options.max_message_bytes) {
                Ok(reason) => drop(batch.faults.insert(position, reason)),
                Err(failure) => {
                    self.acks.expect_fewer(chosen.len() - enqueued - 1);
                    return Err(failure);
                }
            }
        }
        fail::fail_point!("producer-all-enqueued", |_| std::process::abort());
        Ok(())
    }

    /// Notes which partitions have acknowledged a record, and adds two failures to `result`. One is a fatal librdkafka
    /// error that no delivery report mentioned. The other is an ack from an unexpected partition. The producer has then
    /// computed the wrong partitions, and may not have sent each partition's first record alone.
    fn check_phase(
        &mut self,
        batch: &Batch<'_>,
        phase: &Phase<'_>,
        mut result: Result<(), ProducerFailure>,
    ) -> Result<(), ProducerFailure> {
        if let Some((code, reason)) = phase.clients.iter().find_map(|client| client.handle.client().fatal_error())
            // A rejected request also causes a fatal error. Report the rejection, because it is more specific.
            && !matches!(result, Err(ProducerFailure::BadRecord(_) | ProducerFailure::Unauthorized(_)))
        {
            result = Err(ProducerFailure::Fatal(format!("{code:?}: {reason}")));
        }

        let now = Instant::now();
        let brokers = self.acks.brokers();
        // Only this phase's acks are known to come from the partitions' present clients.
        for &Candidate { position, target, .. } in &phase.selection.chosen {
            let Some(ack) = batch.acks[position] else { continue };
            if usize::try_from(ack.partition) == Ok(target.partition.number) {
                self.topics.record_offset(target.partition, ack.offset);
                self.topics.record_ack(target.partition, phase.client_of(target).id, brokers[position], now);
            } else {
                result = result.and(Err(ProducerFailure::PartitionsChanged));
            }
        }
        result
    }
}

/// Lists each key's first unsent record as refused, so that the outcome does not look like a success.
fn refuse_unsent(batch: &Batch<'_>, refused: &mut Vec<(usize, RefusedReason)>) {
    let Batch { records, acks, .. } = batch;
    let mut keys: BTreeSet<&[u8]> = refused.iter().map(|(position, _)| records[*position].key).collect();
    let firsts = (0..records.len())
        .filter(|position| acks[*position].is_none() && keys.insert(records[*position].key));
    refused.extend(firsts.map(|position| (position, RefusedReason::QueueFull)));
}

/// Converts `record` for librdkafka and moves its headers out. `timestamp_ms` is the record's timestamp as a Unix time.
/// It is a parameter so that the caller can read the clock once for a whole group of records.
fn base_record<'a>(
    record: &mut Record<'a>,
    candidate: &Candidate<'_>,
    timestamp_ms: i64,
) -> BaseRecord<'a, [u8], [u8], usize> {
    // librdkafka would choose a random partition for a null key, but the phases must know the partition.
    let is_fixed = record.has_null_key || record.partition.is_some();
    BaseRecord {
        key: (!record.has_null_key).then_some(record.key),
        payload: (!record.has_null_value).then_some(record.payload),
        partition: candidate.target.partition.number.try_into().ok().filter(|_| is_fixed),
        headers: record.headers.take_list(),
        ..BaseRecord::with_opaque_to(record.topic, candidate.position)
            .timestamp(record.timestamp_ms.unwrap_or(timestamp_ms))
    }
}
