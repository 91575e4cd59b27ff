//! A Kafka producer with two guarantees. First, an acknowledged record is stored. Second, if a record fails, no later
//! record with the same key and topic is written.
//!
//! librdkafka guarantees neither by default. A broker accepts any first sequence number from a new producer, so the
//! second produce request can succeed after the first request failed. librdkafka then reports the records of both
//! requests as written. Brew prevents this with the settings in `KafkaOptions::producer` and four rules:
//!
//! 1. The first record for each partition is sent alone: no other record is sent to that partition until the first is
//!    acknowledged. A batch is therefore sent in **phases**. Each phase sends some of the records and waits for their
//!    acks.
//! 2. Only one batch is in flight at a time.
//! 3. The wait for acks is limited by the deadline passed to [`Producer::send`], not by librdkafka's message timeout.
//! 4. After any failure, the caller closes the producer with [`Producer::retire`] and creates a new one.
//!
//! A busy producer spreads its partitions over a [`pool`] of clients. The rules apply to the pool as a whole, except
//! that the first one applies again when a partition moves to another client.
//!
//! `docs/design/producer.md` has the details.

mod acks;
mod client;
mod failure;
mod partition_backoff;
mod phase;
mod pool;
mod refusals;
mod throttle;
mod topics;
mod transaction;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::future::OptionFuture;
use rdkafka::{
    config::ClientConfig,
    producer::{BaseRecord, Producer as _, PurgeConfig},
};
use tokio::{task::JoinSet, time::Instant};

use crate::{Error, Headers, KafkaOptions, Partitioner, headers::Exact, login::Login};

pub use acks::Ack;
use acks::Acks;
use client::Client;
pub use failure::{ProducerFailure, RefusedReason};
pub use partition_backoff::Avoided;
use partition_backoff::{AckTimeout, Backoff, Responses};
use phase::Phase;
pub(crate) use pool::MIN_CLIENTS;
use pool::Pool;
pub use pool::extra_clients;
use topics::{Target, Topics};

/// How often the sending task polls for delivery reports. Tokio rounds this up to 1 ms. A dedicated polling thread
/// would use about 20% more CPU at low load.
const ACK_POLL_INTERVAL: Duration = Duration::from_micros(100);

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

/// A record to send.
#[derive(Debug, Clone)]
pub struct Record<'a> {
    /// The destination topic.
    pub topic: &'a str,
    /// The key, which determines the partition.
    pub key: &'a [u8],
    /// The record's value.
    pub payload: &'a [u8],
    /// The record's headers, in order.
    pub headers: Headers,
}

impl Record<'_> {
    /// The size of the key, value and headers in bytes, without protocol overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.payload.len() + self.headers.bytes()
    }
}

/// The result of sending a batch.
#[derive(Debug)]
pub struct SendOutcome {
    /// One entry per record, in batch order. An entry is `Some` only if the broker has certainly stored the record.
    pub acks: Vec<Option<Ack>>,
    /// The index of each record that was refused individually, and the reason for the refusal. Later records with the
    /// same key were not sent, and are not listed here.
    pub refused: Vec<(usize, RefusedReason)>,
    /// A failure of the producer as a whole. If it is set, records without an ack may or may not have been written. The
    /// caller must then close the producer with [`Producer::retire`].
    pub failure: Option<ProducerFailure>,
}

impl SendOutcome {
    /// Lists each key's first unsent record as refused, so that the outcome does not look like a success.
    fn refuse_unsent(&mut self, records: &[Record<'_>]) {
        let mut keys: BTreeSet<&[u8]> =
            self.refused.iter().map(|(position, _)| records[*position].key).collect();
        let firsts = (0..records.len())
            .filter(|position| self.acks[*position].is_none() && keys.insert(records[*position].key));
        self.refused.extend(firsts.map(|position| (position, RefusedReason::QueueFull)));
    }

    /// Describes the producer's failure. If the producer did not fail, describes why the first refused record was
    /// refused. Returns `None` if nothing failed or was refused.
    #[must_use]
    pub fn why(&self) -> Option<String> {
        let refused = self.refused.first().map(|(_, reason)| reason.to_string());
        self.failure.as_ref().map(ToString::to_string).or(refused)
    }
}

/// A Kafka producer that sends one batch at a time.
pub struct Producer {
    /// Fetches the metadata, and sends while the pool is empty.
    first: Arc<Client>,
    pool: Pool,
    tasks: JoinSet<()>,
    /// How long a request has recently taken.
    request_time: Option<Duration>,
    acks: Acks,
    options: KafkaOptions,
    topics: Topics,
    backoffs: Vec<Backoff>,
    one_by_one: bool,
}

impl Producer {
    /// Creates a producer and fetches the topic metadata within `timeout`.
    ///
    /// # Errors
    /// Returns an error if the settings are invalid, or if the broker is unreachable or refuses the connection.
    pub async fn connect(options: &KafkaOptions, client_id: &str, timeout: Duration) -> Result<Self, Error> {
        let mut producer = Self::connect_without_pool(options, client_id, timeout).await?;
        producer.tasks.spawn(producer.pool.resizer(options, client_id, &producer.acks).run());
        Ok(producer)
    }

    pub(crate) async fn connect_without_pool(
        options: &KafkaOptions,
        client_id: &str,
        timeout: Duration,
    ) -> Result<Self, Error> {
        Login::loaded(options).await?;
        let mut producer = Self::create(options, options.producer(client_id)).await?;
        let ready = producer.refresh_topics(timeout).await;
        producer.retire_on_error(ready).await
    }

    /// Creates a producer without waiting for the broker.
    async fn create(options: &KafkaOptions, config: ClientConfig) -> Result<Self, Error> {
        let login = Login::of(options);
        let kafka = options.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { match login.check_new_certificates(&kafka).await {} });

        let acks = Acks::default();
        Ok(Self {
            first: Arc::new(Client::create(options, config, acks.clone()).await?),
            pool: Pool::default(),
            tasks,
            request_time: None,
            acks,
            options: options.clone(),
            topics: Topics::new(options.partitioner()),
            backoffs: Vec::new(),
            one_by_one: false,
        })
    }

    /// Returns the producer if `ready` is `Ok`. Otherwise closes it and returns the error.
    async fn retire_on_error(self, ready: Result<(), Error>) -> Result<Self, Error> {
        match ready {
            Ok(()) => Ok(self),
            Err(error) => {
                self.retire().await;
                Err(error)
            }
        }
    }

    /// Fetches the list of topics and their partition counts again.
    ///
    /// # Errors
    /// Returns an error if the broker refuses the connection or does not respond within `timeout`.
    pub async fn refresh_topics(&mut self, timeout: Duration) -> Result<(), Error> {
        let handle = self.first.handle.clone();
        let request = tokio::task::spawn_blocking(move || handle.client().fetch_metadata(None, timeout));
        let found = request.await?.map_err(|_| {
            self.poll_events();
            self.acks
                .take_refused_connection()
                .unwrap_or_else(|| Error::BrokerAway(self.options.brokers.clone()))
        })?;
        self.topics.update(&found);
        Ok(())
    }

    /// The partition count of `topic` at the last metadata fetch, or `None` if the topic did not exist.
    #[must_use]
    pub fn partitions(&self, topic: &str) -> Option<usize> {
        self.topics.partitions(topic)
    }

    /// The partitioner that this producer uses.
    #[must_use]
    pub fn partitioner(&self) -> Partitioner {
        self.topics.partitioner
    }

    /// Sets whether each record is sent in its own request, so that a rejection identifies the invalid record. In this
    /// mode, [`send`](Self::send) sends at most 32 records per partition and leaves the rest of the batch unsent.
    pub fn send_one_by_one(&mut self, one_by_one: bool) {
        self.one_by_one = one_by_one;
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.acks.throttle().is_active()
    }

    /// The number of clients that the next batch would use.
    #[doc(hidden)]
    pub async fn client_count(&self) -> usize {
        self.pool.lease().await.clients(&self.first).len()
    }

    /// Sends `records`. Waits until all their acks have arrived, an error occurs or `deadline` passes.
    ///
    /// If the broker throttles this client, `deadline` is extended by 15 seconds. If the broker is slow, the part of
    /// the batch that could miss the deadline is refused with [`RefusedReason::QueueFull`].
    ///
    /// Records with the same key and topic are written in the given order. If one fails, the later ones are not
    /// written. A partition that accepts no writes does not block the other partitions.
    ///
    /// This method is not cancellation safe. If it is cancelled, close the producer with [`Self::retire`].
    pub async fn send(&mut self, records: Vec<Record<'_>>, deadline: Instant) -> SendOutcome {
        self.send_except(BTreeMap::new(), records, deadline).await
    }

    /// Like [`send`](Self::send), but treats the records whose indexes are in `faults` as refused. Neither they nor
    /// later records with the same keys are sent.
    pub async fn send_except(
        &mut self,
        mut faults: BTreeMap<usize, RefusedReason>,
        mut records: Vec<Record<'_>>,
        deadline: Instant,
    ) -> SendOutcome {
        let first = Arc::clone(&self.first);
        if !self.backoffs.is_empty() {
            let targets = self.topics.locate(&records, &[&first]);
            self.extend_leaderless_backoff(&targets).await;
        }

        let started = Instant::now();
        let half_time = started + deadline.saturating_duration_since(started) / 2;
        let acks = vec![None; records.len()];
        let mut outcome = SendOutcome { acks, refused: Vec::new(), failure: None };
        let mut unresponsive = None;
        let mut lone_phases = 0;
        let mut is_over = false;
        let mut is_late = false;
        let has_own_timestamps = records
            .iter()
            .filter_map(|record| record.headers.exact)
            .any(|exact| exact.timestamp_ms.is_some());
        self.acks.begin(records.len());

        loop {
            // A partition may move to another client here. Its sent records are acknowledged, or else it is skipped.
            let lease = self.pool.lease().await;
            let clients = lease.clients(&first);
            let targets = self.topics.locate(&records, &clients);
            let mut phase = self.next_phase(&records, &targets, &outcome.acks, &faults, started, deadline);
            outcome.refused = std::mem::take(&mut phase.refused);
            if is_late {
                outcome.refuse_unsent(&records);
            }
            if phase.positions.is_empty() || is_over || is_late {
                break;
            }

            let known_faults = faults.len();
            let mut responses = Responses::none_yet();
            let sent = phase.positions.iter().filter_map(|position| targets[*position]);
            let ack_timeout =
                phase.alone.then(|| self.ack_timeout(sent, outcome.acks.iter().any(Option::is_some)));
            let enqueued = self.enqueue(&clients, &mut records, &targets, &phase.positions, &mut faults);
            let waited = self.wait_for_acks(&clients, deadline, ack_timeout, &mut responses).await;
            outcome.acks = self.acks.snapshot();
            outcome.failure =
                self.check_phase(&phase, &clients, &targets, &outcome.acks, enqueued.and(waited).err());
            match outcome.failure {
                None => self.adapt_to_speed(&phase, responses),
                Some(_) => {
                    self.request_time = responses.time_each(phase.acknowledged_load(&targets, &outcome.acks))
                }
            }
            self.acks.throttle().adapt_window(phase.fills_window, responses.started.elapsed());

            let is_partial = phase.fills_window || phase.fills_time;
            if outcome.failure.is_some() {
                if has_own_timestamps {
                    self.acks.blame_records_for_timestamps();
                }
                match self.back_off_refusing() {
                    Some(refusal) => outcome.failure = Some(refusal),
                    None => self.attribute_failures(&records, &targets, &mut faults),
                }
            } else if phase.alone {
                lone_phases += 1;
                unresponsive =
                    unresponsive.or(self.back_off_unresponsive(&phase.positions, &targets, &outcome.acks));
            } else if !is_partial && faults.len() == known_faults {
                break;
            }

            let is_slow =
                is_partial || self.is_throttled() || self.requests_that_fit(deadline) < MIN_LATE_REQUESTS;
            is_over = outcome.failure.is_some() || lone_phases == MAX_LONE_PHASES;
            is_late = !is_over && is_slow && Instant::now() > half_time;
        }
        outcome.failure = outcome.failure.or(unresponsive);
        outcome
    }

    /// Times the phase's requests, and asks for more clients if they waited behind each other.
    fn adapt_to_speed(&mut self, phase: &Phase, responses: Responses) {
        let Some(request_time) = responses.time_each(phase.load) else { return };
        // The estimate falls gradually, because this phase may have missed the slowest broker.
        self.request_time = Some(request_time.max(self.request_time.unwrap_or_default() * 3 / 4));

        // More clients would share the same quota.
        if !self.is_throttled() {
            self.pool.observe(phase.load, request_time, || self.topics.demand(Instant::now()));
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

    /// Handles the events that librdkafka has queued. The producer also does this by itself.
    pub fn poll_events(&self) {
        self.first.poll_events();
    }

    /// Closes the producer and discards its unsent records. This takes up to 250 ms and does not block the runtime.
    pub async fn retire(mut self) {
        self.tasks.shutdown().await;
        let first = OptionFuture::from(Arc::into_inner(self.first).map(Client::close));
        tokio::join!(first, self.pool.close());
    }

    fn enqueue(
        &self,
        clients: &[&Client],
        records: &mut [Record<'_>],
        targets: &[Option<Target>],
        positions: &[usize],
        faults: &mut BTreeMap<usize, RefusedReason>,
    ) -> Result<(), ProducerFailure> {
        self.acks.expect(positions.len());
        let timestamp_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let timestamp_ms = i64::try_from(timestamp_ms).unwrap_or(i64::MAX);
        // The positions are sorted by partition, so a key's earlier record for another topic can come later.
        let mut blocked_from: BTreeMap<&[u8], usize> = BTreeMap::new();
        for (enqueued, position) in positions.iter().enumerate() {
            let record = &mut records[*position];
            if blocked_from.get(record.key).is_some_and(|failed| failed < position) {
                self.acks.abandon(*position);
                continue;
            }
            let target = targets[*position];
            let client = clients[target.map_or(0, |target| target.connection.client)];
            let Err((error, _)) = client.handle.send(base_record(record, target, *position, timestamp_ms))
            else {
                fail::fail_point!("producer-enqueued", |_| std::process::abort());
                continue;
            };
            self.acks.abandon(*position);
            blocked_from.insert(record.key, *position);
            match failure::from_enqueue_error(&error, self.options.max_message_bytes) {
                Ok(reason) => drop(faults.insert(*position, reason)),
                Err(failure) => {
                    self.acks.expect_fewer(positions.len() - enqueued - 1);
                    return Err(failure);
                }
            }
        }
        fail::fail_point!("producer-all-enqueued", |_| std::process::abort());
        Ok(())
    }

    /// Notes which partitions have acknowledged a record, and returns the failure of the latest phase, if there was
    /// one. Besides the `failure` argument, two things count as a failure. One is a fatal librdkafka error that no
    /// delivery report mentioned. The other is an ack from an unexpected partition (`PartitionsChanged`). Such an ack
    /// means that the producer computed the wrong partitions. The producer may therefore have broken the rule that the
    /// first record for each partition is sent alone.
    fn check_phase(
        &mut self,
        phase: &Phase,
        clients: &[&Client],
        targets: &[Option<Target>],
        acks: &[Option<Ack>],
        mut failure: Option<ProducerFailure>,
    ) -> Option<ProducerFailure> {
        if let Some((code, reason)) = clients.iter().find_map(|client| client.handle.client().fatal_error())
            // A rejected request also causes a fatal error. Report the rejection, because it is more specific.
            && !matches!(failure, Some(ProducerFailure::BadRecord(_) | ProducerFailure::Unauthorized(_)))
        {
            failure = Some(ProducerFailure::Fatal(format!("{code:?}: {reason}")));
        }
        let now = Instant::now();
        // Only this phase's acks are known to come from the partitions' present clients.
        for position in &phase.positions {
            let Some(ack) = acks[*position] else { continue };
            match targets[*position] {
                Some(target) if target.matches_ack(ack) => self.topics.mark_warm(target, now),
                _ => {
                    failure.get_or_insert(ProducerFailure::PartitionsChanged);
                }
            }
        }
        failure
    }
}

/// Converts `record` for librdkafka and moves its headers out. `timestamp_ms` is the record's timestamp as a Unix time.
/// It is a parameter so that the caller can read the clock once for a whole group of records.
fn base_record<'a>(
    record: &mut Record<'a>,
    target: Option<Target>,
    position: usize,
    timestamp_ms: i64,
) -> BaseRecord<'a, [u8], [u8], usize> {
    let has_null_value = record.payload.is_empty() && record.headers.is_tombstone;
    let exact = record.headers.exact.unwrap_or(Exact { has_null_value, ..Exact::default() });
    // librdkafka would choose a random partition for a null key, but the phases must know the partition.
    let fixed_target = target.filter(|_| exact.has_null_key || exact.partition.is_some());
    BaseRecord {
        key: (!exact.has_null_key).then_some(record.key),
        payload: (!exact.has_null_value).then_some(record.payload),
        partition: fixed_target.and_then(|target| target.partition.try_into().ok()),
        headers: record.headers.take_list(),
        ..BaseRecord::with_opaque_to(record.topic, position)
            .timestamp(exact.timestamp_ms.unwrap_or(timestamp_ms))
    }
}
