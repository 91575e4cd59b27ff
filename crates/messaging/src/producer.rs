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
//! A busy producer spreads its partitions over a pool of clients. The rules apply to the pool as a whole, with two
//! exceptions. The first rule applies again when a partition moves to another client. The pool outlives the failed
//! retry of a refused partition, because the first client sends that retry.
//!
//! `docs/design/producer.md` has the details.

mod acks;
mod assignment;
mod client;
mod failure;
mod identity;
mod partition_backoff;
mod phase;
mod pool;
mod refusals;
mod selection;
mod send;
mod throttle;
mod topics;
mod transaction;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::OptionFuture;
use rdkafka::{config::ClientConfig, metadata::Metadata, producer::Producer as _};
use tokio::{task::JoinSet, time::Instant};

use crate::{Error, KafkaOptions, Partitioner, Record, cluster, login::Login};

pub use acks::Ack;
use acks::Acks;
use client::Client;
pub use failure::{ProducerFailure, RefusedReason};
pub use partition_backoff::Avoided;
use partition_backoff::Backoff;
use phase::Batch;
use pool::Pool;
pub use pool::extra_clients;
use topics::Topics;

/// How often the sending task polls for delivery reports. Tokio rounds this up to 1 ms. A dedicated polling thread
/// would use about 20% more CPU at low load.
const ACK_POLL_INTERVAL: Duration = Duration::from_micros(100);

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
    /// The outcome of a batch of `records` that may have gone to another cluster. Its acks and refusals mean nothing.
    #[must_use]
    pub fn in_other_cluster(records: usize) -> Self {
        Self {
            acks: vec![None; records],
            refused: Vec::new(),
            failure: Some(ProducerFailure::ClusterChanged),
        }
    }

    /// Describes the producer's failure. If the producer did not fail, describes why the first refused record was
    /// refused. Returns `None` if nothing failed or was refused.
    #[must_use]
    pub fn why(&self) -> Option<String> {
        let refused = self.refused.first().map(|(_, reason)| reason.to_string());
        self.failure.as_ref().map(ToString::to_string).or(refused)
    }
}

/// The clients that must be closed before the next batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    None,
    /// The retry of a refused partition has failed, while the pool was open.
    FirstClient,
    AllClients,
}

/// A Kafka producer that sends one batch at a time.
pub struct Producer {
    /// Fetches the metadata. It sends all records while the pool is empty, and only retries otherwise.
    first: Arc<Client>,
    /// The settings of `first`.
    config: ClientConfig,
    damage: Damage,
    pool: Pool,
    tasks: JoinSet<()>,
    /// How long a request has recently taken.
    request_time: Option<Duration>,
    acks: Acks,
    options: KafkaOptions,
    topics: Topics,
    backoffs: Vec<Backoff>,
    one_by_one: bool,
    /// The id in the first metadata that had one.
    cluster_id: Option<String>,
    next_verify_at: Instant,
}

impl Producer {
    /// Creates a producer and fetches the topic metadata within `timeout`.
    pub async fn connect(options: &KafkaOptions, client_id: &str, timeout: Duration) -> Result<Self, Error> {
        Self::connect_with_linger(options, client_id, pool::DEFAULT_LINGER, timeout).await
    }

    /// Like [`connect`](Self::connect), but chooses the linger of the extra clients, unless `options` set one.
    pub async fn connect_with_linger(
        options: &KafkaOptions,
        client_id: &str,
        linger: Duration,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let mut producer = Self::connect_without_pool(options, client_id, timeout).await?;
        producer.tasks.spawn(producer.pool.resizer(options, client_id, linger, &producer.acks).run());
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
            first: Arc::new(Client::create(options, config.clone(), acks.clone()).await?),
            config,
            damage: Damage::None,
            pool: Pool::default(),
            tasks,
            request_time: None,
            acks,
            options: options.clone(),
            topics: Topics::new(options.partitioner()),
            backoffs: Vec::new(),
            one_by_one: false,
            cluster_id: None,
            next_verify_at: Instant::now(),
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
    pub async fn refresh_topics(&mut self, timeout: Duration) -> Result<(), Error> {
        let metadata = self.fetch_metadata(timeout).await?;
        self.topics.update(&metadata);
        self.cluster_id = self.cluster_id.take().or_else(|| cluster::known_id(self.first.handle.client()));
        Ok(())
    }

    async fn fetch_metadata(&self, timeout: Duration) -> Result<Metadata, Error> {
        let handle = self.first.handle.clone();
        let request = tokio::task::spawn_blocking(move || handle.client().fetch_metadata(None, timeout));
        request.await?.map_err(|_| {
            self.first.poll_events();
            self.acks
                .take_refused_connection()
                .unwrap_or_else(|| Error::BrokerAway(self.options.brokers.clone()))
        })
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

    /// Whether a quota currently delays this producer.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.acks.throttle().is_active()
    }

    /// The number of clients that the next batch would use.
    pub async fn client_count(&self) -> usize {
        self.pool.lease().await.clients(&self.first).len()
    }

    /// The partitions that have had a record since the producer's clients last changed.
    #[must_use]
    pub fn partitions_in_use(&self) -> usize {
        self.topics.partitions_in_use()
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
        faults: BTreeMap<usize, RefusedReason>,
        records: Vec<Record<'_>>,
        deadline: Instant,
    ) -> SendOutcome {
        let count = records.len();
        self.extend_leaderless_backoff(&records).await;

        let batch = Batch {
            partitions: self.topics.locate(&records),
            acks: vec![None; records.len()],
            records,
            faults,
            has_unresponsive: false,
            started: Instant::now(),
            deadline,
        };
        if self.check_cluster().await.is_ok() {
            let outcome = self.send_batch(batch).await;
            if self.check_cluster().await.is_ok() {
                return outcome;
            }
        }
        self.damage = Damage::AllClients;
        SendOutcome::in_other_cluster(count)
    }

    /// Closes the producer and discards its unsent records. This takes up to 250 ms and does not block the runtime.
    pub async fn retire(mut self) {
        self.tasks.shutdown().await;
        let first = OptionFuture::from(Arc::into_inner(self.first).map(Client::close));
        tokio::join!(first, self.pool.close());
    }

    /// Takes the place of [`Self::retire`] after a failed send. If only the first client has failed, this replaces that
    /// client, fetches the topic metadata within `timeout`, and returns the producer. Otherwise it closes the producer.
    pub async fn recover(mut self, timeout: Duration) -> Option<Self> {
        if self.damage == Damage::FirstClient && self.replace_first_client(timeout).await.is_some() {
            self.damage = Damage::None;
            return Some(self);
        }
        self.retire().await;
        None
    }

    /// The caller's next attempt to connect reports the cause of a failure.
    async fn replace_first_client(&mut self, timeout: Duration) -> Option<()> {
        let new = Client::create(&self.options, self.config.clone(), self.acks.clone()).await.ok()?;
        let failed = Arc::into_inner(std::mem::replace(&mut self.first, Arc::new(new)))?;

        // The failed client must be gone before the next batch, because all delivery reports share one list.
        failed.close().await;
        self.refresh_topics(timeout).await.ok()
    }
}
