//! The relay's producer: an ack is true, and nothing overtakes a record that failed.
//!
//! librdkafka gives neither by default. What it takes (measured, `docs/decisions/0003`): the settings in
//! [`crate::KafkaOptions`], and here: the first record of each partition goes alone and is acknowledged before the
//! next, one batch at a time, own deadlines, and after any error this producer is [retired](Producer::retire) and a
//! new one made.

mod acks;
mod failure;
mod phase;
mod silent;
mod topics;
mod transaction;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rdkafka::{
    config::{ClientConfig, FromClientConfigAndContext},
    producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig},
};
use tokio::{sync::oneshot, task::JoinHandle, time::Instant};

use crate::{Error, Headers, KafkaOptions};

pub use acks::Ack;
use acks::Acks;
pub use failure::{ProducerFailure, RefusedReason};
pub use silent::Avoided;
use silent::{SLOWER, Silence};
use topics::{TopicPartition, Topics};

/// How often delivery reports are polled. Tokio rounds this up to 1 ms. A polling thread would cost a fifth more CPU at
/// low load.
const ACK_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// A batch goes in two phases at most, unless a partition falls silent, or its records go one by one.
const PHASES: usize = 32;

/// How long requests in flight may take to finish after an error.
const ENDING: Duration = Duration::from_secs(1);

/// A record to send.
#[derive(Debug, Clone)]
pub struct Record<'a> {
    /// Where it goes.
    pub topic: &'a str,
    /// Decides the partition.
    pub key: &'a [u8],
    /// The value.
    pub payload: &'a [u8],
    /// Headers, in order.
    pub headers: Headers,
}

impl Record<'_> {
    /// How large it is, without what the broker adds.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.payload.len() + self.headers.bytes()
    }
}

/// What became of a batch.
#[derive(Debug)]
pub struct SendOutcome {
    /// Position by position: where the record is, if the broker has it for certain.
    pub acks: Vec<Option<Ack>>,
    /// Records that were not sent by their own fault, each with its reason. Later records of the same key were held
    /// back.
    pub refused: Vec<(usize, RefusedReason)>,
    /// Set: this producer must be retired. Records without an ack may have been written or not.
    pub failure: Option<ProducerFailure>,
}

impl SendOutcome {
    /// Why not all records were sent, in words; the first reason of several.
    #[must_use]
    pub fn why(&self) -> Option<String> {
        let refused = self.refused.first().map(|(_, reason)| reason.to_string());
        self.failure.as_ref().map(ToString::to_string).or(refused)
    }
}

/// One producer, for one batch at a time.
pub struct Producer {
    client: Arc<BaseProducer<Acks>>,
    /// Lives as long as this producer; see [`close_when_dropped`].
    _alive: oneshot::Sender<()>,
    ended: JoinHandle<()>,
    acks: Acks,
    options: KafkaOptions,
    topics: Topics,
    silent: Vec<Silence>,
    one_by_one: bool,
}

impl Producer {
    /// Makes a producer and asks the broker for its topics, within `timeout`.
    ///
    /// # Errors
    /// The broker is away, or the settings make no producer.
    pub async fn connect(options: &KafkaOptions, client_id: &str, timeout: Duration) -> Result<Self, Error> {
        let mut producer = Self::create(options, &options.producer(client_id))?;
        let ready = producer.refresh_topics(timeout).await;
        producer.if_ready(ready).await
    }

    /// One that has not seen the broker yet.
    fn create(options: &KafkaOptions, config: &ClientConfig) -> Result<Self, Error> {
        let acks = Acks::default();
        let client = BaseProducer::from_config_and_context(config, acks.clone());
        let client = Arc::new(client.map_err(Error::kafka("failed to create a producer"))?);
        let (alive, gone) = oneshot::channel();
        Ok(Self {
            ended: tokio::spawn(close_when_dropped(client.clone(), gone)),
            client,
            _alive: alive,
            acks,
            options: options.clone(),
            topics: Topics::default(),
            silent: Vec::new(),
            one_by_one: false,
        })
    }

    /// Itself, or why it is not `ready`; retired then.
    async fn if_ready(self, ready: Result<(), Error>) -> Result<Self, Error> {
        match ready {
            Ok(()) => Ok(self),
            Err(error) => {
                self.retire().await;
                Err(error)
            }
        }
    }

    /// Asks the broker which topics there are, and how many partitions each has.
    ///
    /// # Errors
    /// The broker does not answer within `timeout`.
    pub async fn refresh_topics(&mut self, timeout: Duration) -> Result<(), Error> {
        let client = self.client.clone();
        let asked = tokio::task::spawn_blocking(move || {
            let metadata = client.client().fetch_metadata(None, timeout)?;
            let there = metadata.topics().iter().filter(|topic| topic.error().is_none());
            let counted = there.map(|topic| (topic.name().to_owned(), topic.partitions().len()));
            Ok::<Vec<_>, rdkafka::error::KafkaError>(counted.collect())
        });
        let found = asked.await?.map_err(|_| {
            self.tend();
            self.acks
                .take_refused_connection()
                .unwrap_or_else(|| Error::BrokerAway(self.options.brokers.clone()))
        })?;
        self.topics.found(found);
        Ok(())
    }

    /// How many partitions a topic has, as last asked; none if there is no such topic.
    #[must_use]
    pub fn partitions(&self, topic: &str) -> Option<usize> {
        self.topics.partitions(topic)
    }

    /// From now on every record goes alone in its request, or not: then the broker's refusal says which is the bad one.
    /// A batch is sent in part, up to 32 records of each partition.
    pub fn send_one_by_one(&mut self, one_by_one: bool) {
        self.one_by_one = one_by_one;
    }

    /// Sends `records` and waits for their acks, or the first error, or `deadline`. Records of one key are written in
    /// the order given, or not at all from the first that fails on. A partition that takes no writes holds up no other.
    ///
    /// Not cancellation safe: a producer whose send was cancelled must be retired.
    pub async fn send(&mut self, records: Vec<Record<'_>>, deadline: Instant) -> SendOutcome {
        self.send_but(BTreeMap::new(), records, deadline).await
    }

    /// Like [`send`](Self::send), but skips the positions in `faults` and later records with their keys.
    pub async fn send_but(
        &mut self,
        mut faults: BTreeMap<usize, RefusedReason>,
        mut records: Vec<Record<'_>>,
        deadline: Instant,
    ) -> SendOutcome {
        let places = self.topics.places(records.iter().map(|record| (record.topic, record.key)));
        self.extend_leaderless_backoff(&places).await;
        let (began, known) = (Instant::now(), faults.len());
        let acks = vec![None; records.len()];
        let mut outcome = SendOutcome { acks, refused: Vec::new(), failure: None };
        let mut silent = None;
        self.acks.begin(records.len());
        for left in (0..=PHASES).rev() {
            let phase = self.next_phase(&records, &places, (&outcome.acks, &faults), began);
            outcome.refused = phase.refused;
            if phase.positions.is_empty() || outcome.failure.is_some() || left == 0 {
                break;
            }
            let sent = phase.positions.iter().filter_map(|position| places[*position]);
            let patience = phase.alone.then(|| self.patience(sent));
            let enqueued = self.enqueue(&mut records, &phase.positions, &mut faults);
            let waited = self.wait_for_acks(deadline, patience).await;
            outcome.acks = self.acks.so_far();
            outcome.failure = self.check(&places, &outcome.acks, enqueued.and(waited).err());
            if outcome.failure.is_none() && !phase.alone && faults.len() == known {
                break;
            }
            if phase.alone && outcome.failure.is_none() {
                silent = silent.or(self.left_behind(&phase.positions, &places, &outcome.acks));
            }
            self.blame(&places, &mut faults);
        }
        outcome.failure = outcome.failure.or(silent);
        outcome
    }

    /// Waits for all delivery reports, the first error or `deadline`. With `patience`, it stops waiting for slow
    /// partitions after that duration, if another partition has answered or the flag says that all were silent before.
    async fn wait_for_acks(
        &mut self,
        deadline: Instant,
        patience: Option<(Duration, bool)>,
    ) -> Result<(), ProducerFailure> {
        let began = Instant::now();
        let longest = deadline.saturating_duration_since(began) * 3 / 4;
        // The number of missing reports at the last poll, and when the latest report arrived.
        let (mut left, mut last) = (self.acks.outstanding(), Duration::ZERO);
        loop {
            tokio::time::sleep_until(deadline.min(Instant::now() + ACK_POLL_INTERVAL)).await;
            self.tend();
            if let Some(failure) = self.acks.failure() {
                self.let_others_end(deadline).await;
                return Err(failure);
            }
            let outstanding = self.acks.outstanding();
            if outstanding == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(ProducerFailure::Deadline);
            }
            if outstanding < left {
                (left, last) = (outstanding, began.elapsed());
            }
            if patience.is_some_and(|(patience, all)| {
                began.elapsed() >= patience.max(last * SLOWER).min(longest) && (all || !last.is_zero())
            }) {
                return Ok(());
            }
        }
    }

    /// After an error: what the broker has of the rest need not be sent again.
    async fn let_others_end(&self, deadline: Instant) {
        self.client.purge(PurgeConfig::default().queue().non_blocking());
        let until = deadline.min(Instant::now() + ENDING);
        self.tend();
        while self.acks.outstanding() > 0 && Instant::now() < until {
            tokio::time::sleep(ACK_POLL_INTERVAL).await;
            self.tend();
        }
    }

    /// Polls the client's events. [`send`](Self::send) does this itself, but connection events pile up in an idle
    /// producer.
    pub fn tend(&self) {
        loop {
            let before = self.acks.reports();
            // Takes in one report, if there is one; an ack's is that of a request.
            self.client.poll(Duration::ZERO);
            if self.acks.reports() == before {
                break;
            }
        }
    }

    /// Ends this producer, dropping what is not sent. Takes up to a quarter of a second, off the runtime's threads.
    pub async fn retire(self) {
        let Self { client, _alive: alive, ended, .. } = self;
        drop((client, alive));
        // Joining cannot fail but by a panic in the client's destructor, of which the hook tells.
        let _ended = ended.await;
    }

    fn enqueue(
        &self,
        records: &mut [Record<'_>],
        positions: &[usize],
        faults: &mut BTreeMap<usize, RefusedReason>,
    ) -> Result<(), ProducerFailure> {
        self.acks.expect(positions.len());
        let at_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let at_ms = i64::try_from(at_ms).unwrap_or(i64::MAX);
        let mut held: BTreeSet<&[u8]> = BTreeSet::new();
        for (enqueued, position) in positions.iter().enumerate() {
            let record = &mut records[*position];
            if !held.is_empty() && held.contains(record.key) {
                self.acks.give_up(*position);
                continue;
            }
            let Err((error, _)) = self.client.send(base_record(record, *position, at_ms)) else {
                fail::fail_point!("producer-enqueued", |_| std::process::abort());
                continue;
            };
            self.acks.give_up(*position);
            held.insert(record.key);
            match failure::of_enqueue(&error, self.options.max_message_bytes) {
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

    /// What only shows after a phase: fatal errors that no record tells of, and records in another partition than
    /// reckoned (then "alone in its partition" was not true).
    fn check(
        &mut self,
        places: &[Option<TopicPartition>],
        acks: &[Option<Ack>],
        mut failure: Option<ProducerFailure>,
    ) -> Option<ProducerFailure> {
        if let Some((code, reason)) = self.client.client().fatal_error()
            // A refused record is fatal to the producer too, and says more.
            && !matches!(failure, Some(ProducerFailure::BadRecord(_) | ProducerFailure::Unauthorized(_)))
        {
            failure = Some(ProducerFailure::Fatal(format!("{code:?}: {reason}")));
        }
        let now = Instant::now();
        for (place, ack) in places.iter().zip(acks) {
            let Some(ack) = ack else { continue };
            match place {
                Some(place) if place.holds(*ack) => self.topics.warmed(*place, now),
                _ => {
                    failure.get_or_insert(ProducerFailure::PartitionsChanged);
                }
            }
        }
        failure
    }
}

/// Ends the client when its producer is `gone`, retired or dropped in the middle of a batch: off the runtime, since it
/// blocks for a while.
async fn close_when_dropped(client: Arc<BaseProducer<Acks>>, gone: oneshot::Receiver<()>) {
    // It has nothing to say, but that it is dropped.
    let _gone = gone.await;
    let ending = tokio::task::spawn_blocking(move || {
        client.purge(PurgeConfig::default().queue().inflight());
        drop(client);
    });
    let _ended = ending.await;
}

/// Takes the headers out of `record`. `at_ms`: when it is sent, since 1970; asked once a batch.
fn base_record<'a>(
    record: &mut Record<'a>,
    position: usize,
    at_ms: i64,
) -> BaseRecord<'a, [u8], [u8], usize> {
    let base = BaseRecord::with_opaque_to(record.topic, position).key(record.key).timestamp(at_ms);
    let payload = Some(record.payload).filter(|payload| !(payload.is_empty() && record.headers.is_tombstone));
    BaseRecord { payload, headers: std::mem::take(&mut record.headers).into_list(), ..base }
}
