//! Adds clients to a producer whose requests wait behind each other.
//!
//! librdkafka sends one request per partition, and a broker serves a connection's requests one at a time. **Extra
//! clients** let it write its partitions side by side. The producer states its [`Demand`], and a background task opens
//! and closes the clients. They join and leave only between phases.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use rdkafka::producer::Producer as _;
use tokio::{
    sync::{Mutex, OwnedMutexGuard, watch},
    time::{Instant, sleep},
};

use super::{Acks, Client};
use crate::{Error, KafkaOptions, TopicPartition, options::MIN_CLIENTS};

/// A phase is slow if, with one client, its last request waits longer than this behind the others.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(10);
/// The pool is needed after this many slow phases in a row. A single one may only have waited for a connection, or for
/// a broker's garbage collection.
const SLOW_PHASES: u32 = 3;
/// Limits how far one fast topic or broker can hide a slow one.
const MAX_DISCOUNT: u32 = 8;
/// The pool closes if one client would have been enough for this long.
const IDLE_TIME: Duration = Duration::from_secs(30);
const RESIZE_INTERVAL: Duration = Duration::from_millis(100);

const DEFAULT_MAX_CLIENTS: usize = 24;
/// A client has a thread for each broker, so the default limit is lower on a large cluster.
const DEFAULT_MAX_BROKER_THREADS: usize = 144;

const PARALLEL_CONNECTS: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A broker that restarts also fails a connection attempt, but its partitions have other leaders by then.
const PAUSE_AFTER_FIRST_FAILURE: Duration = Duration::from_secs(2);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);
/// Without a linger, an idle client sends a partition's first record at once, and the rest needs another request.
pub(super) const DEFAULT_LINGER: Duration = Duration::from_millis(1);

static EXTRA_CLIENTS: AtomicUsize = AtomicUsize::new(0);
/// The pools that share the process's limit.
static BUSY_POOLS: AtomicUsize = AtomicUsize::new(0);

/// The number of extra clients in this process.
pub fn extra_clients() -> usize {
    EXTRA_CLIENTS.load(Relaxed)
}

/// Counts towards a total of the process until it is dropped.
struct Permit(&'static AtomicUsize);

impl Permit {
    fn try_acquire(total: &'static AtomicUsize, limit: usize) -> Option<Self> {
        total.try_update(Relaxed, Relaxed, |count| (count < limit).then_some(count + 1)).ok()?;
        Some(Self(total))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// A phase's requests on its busiest connection and on its busiest broker.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) per_connection: u32,
    pub(super) per_broker: u32,
}

#[derive(Clone, Default)]
pub(super) struct Demand {
    pub(super) clients: usize,
    pub(super) brokers: usize,
    /// A new client must reach these partitions' leaders before it gets records.
    pub(super) probes: Vec<TopicPartition>,
}

struct Extra {
    client: Client,
    _permit: Permit,
}

/// Keeps the pool from changing during a phase.
pub(super) struct Lease(OwnedMutexGuard<Vec<Extra>>);

impl Lease {
    pub(super) fn is_open(&self) -> bool {
        self.0.len() >= MIN_CLIENTS
    }

    pub(super) fn clients<'a>(&'a self, first: &'a Client) -> Vec<&'a Client> {
        match self.is_open() {
            true => self.0.iter().map(|extra| &extra.client).collect(),
            false => vec![first],
        }
    }
}

#[derive(Default)]
pub(super) struct Pool {
    extras: Arc<Mutex<Vec<Extra>>>,
    /// Each notification also shows that the pool is still needed.
    demand: watch::Sender<Demand>,
    /// The extra clients' linger, or zero if the user has set one.
    pub(super) own_linger: Duration,
    slow_phases: u32,
    fastest: Option<Sample>,
}

struct Sample {
    request_time: Duration,
    at: Instant,
}

impl Pool {
    /// Returns the background task, without which the pool stays empty.
    pub(super) fn resizer(
        &mut self,
        options: &KafkaOptions,
        client_id: &str,
        linger: Duration,
        acks: &Acks,
    ) -> Resizer {
        let users_linger = options.value_of("linger.ms");
        self.own_linger = if users_linger.is_none() { linger } else { Duration::ZERO };

        Resizer {
            linger_ms: users_linger.map_or(linger.as_millis().to_string(), str::to_owned),
            options: options.clone(),
            client_id: client_id.to_owned(),
            acks: acks.clone(),
            extras: Arc::clone(&self.extras),
            demand: self.demand.subscribe(),
            size: 0,
            has_failed: false,
        }
    }

    pub(super) async fn lease(&self) -> Lease {
        Lease(Arc::clone(&self.extras).lock_owned().await)
    }

    /// Records a successful phase. Calls `demand` if one client is not enough.
    pub(super) fn observe(&mut self, load: Load, request_time: Duration, demand: impl FnOnce() -> Demand) {
        let latency = self.latency(request_time);
        // Single events between bursts show nothing about queueing.
        if load.per_broker <= 1 {
            return;
        }
        let is_slow = latency * (load.per_broker - 1) > MAX_QUEUE_TIME;
        self.slow_phases = if is_slow { self.slow_phases + 1 } else { 0 };

        // Another busy pool has already shown that requests are slow. This lets a backlog's second worker start sooner.
        let is_expected = self.demand.borrow().clients == 0 && BUSY_POOLS.load(Relaxed) > 0;
        if self.slow_phases >= if is_expected { 1 } else { SLOW_PHASES } {
            self.slow_phases = 0;
            self.demand.send_replace(demand());
        }
    }

    /// The part of `request_time` that the network and replication cause. More clients do not help with the rest, which
    /// comes from large requests or a busy CPU.
    fn latency(&mut self, request_time: Duration) -> Duration {
        self.fastest.take_if(|old| request_time < old.request_time || old.at.elapsed() > IDLE_TIME);
        let fastest = self.fastest.get_or_insert(Sample { request_time, at: Instant::now() });
        fastest.request_time.max(request_time / MAX_DISCOUNT)
    }

    /// The [`Resizer`] must have stopped.
    pub(super) async fn close(self) {
        close_all(self.extras.lock().await.split_off(0)).await;
    }
}

pub(super) struct Resizer {
    options: KafkaOptions,
    client_id: String,
    linger_ms: String,
    acks: Acks,
    extras: Arc<Mutex<Vec<Extra>>>,
    demand: watch::Receiver<Demand>,
    /// The length of `extras`, which cannot be read during a phase.
    size: usize,
    /// Whether the last attempt to grow has failed.
    has_failed: bool,
}

impl Resizer {
    pub(super) async fn run(mut self) {
        while self.demand.changed().await.is_ok() {
            self.follow_demand().await;
            self.shrink_to(0).await;
        }
    }

    /// Returns when the pool is idle.
    async fn follow_demand(&mut self) {
        let _busy = Permit::try_acquire(&BUSY_POOLS, usize::MAX);
        let mut needed_at = Instant::now();
        let mut may_grow_at = Instant::now();
        let mut demand = self.demand.borrow().clone();
        self.has_failed = false;

        while needed_at.elapsed() < IDLE_TIME {
            let default = DEFAULT_MAX_CLIENTS.min(DEFAULT_MAX_BROKER_THREADS / demand.brokers.max(1));
            let limit = self.options.max_extra_clients().unwrap_or(default);
            let share = (limit / BUSY_POOLS.load(Relaxed)).max(MIN_CLIENTS);
            self.shrink_to(share).await;

            if may_grow_at <= Instant::now() && !self.acks.throttle().is_active() {
                let grown = self.grow_to(demand.clients.min(share), limit, &demand.probes).await;
                may_grow_at = Instant::now() + self.pause_after(grown).await;
            }

            sleep(RESIZE_INTERVAL).await;
            let latest = self.demand.borrow_and_update();
            if latest.has_changed() {
                needed_at = Instant::now();
                demand = latest.clone();
            }
        }
    }

    /// Returns how long the pool must not grow. It also shrinks after two failed attempts in a row.
    async fn pause_after(&mut self, attempt: Result<(), Error>) -> Duration {
        let had_failed = std::mem::replace(&mut self.has_failed, attempt.is_err());
        let Err(error) = attempt else { return Duration::ZERO };
        let error = telemetry::chain(&error);
        if !had_failed {
            tracing::info!(error, "failed to connect an extra Kafka client; retrying");
            return PAUSE_AFTER_FIRST_FAILURE;
        }

        tracing::warn!(
            error,
            fix = "if all brokers are up, they may limit connections: lower kafka.client.max_extra_clients",
            "failed to connect an extra Kafka client; publishing continues with fewer"
        );
        // Other clients on this host may need the connections.
        self.shrink_to(self.size / 2).await;
        PAUSE_AFTER_REFUSAL
    }

    /// Stops at an error, and keeps the clients that have connected. They join together, because every join moves
    /// partitions to other clients.
    async fn grow_to(&mut self, size: usize, limit: usize, probes: &[TopicPartition]) -> Result<(), Error> {
        let permits: Option<Vec<_>> =
            (self.size..size).map(|_| Permit::try_acquire(&EXTRA_CLIENTS, limit)).collect();
        // Permits are missing while another pool is still closing its surplus.
        let Some(mut permits) = permits.filter(|_| size > self.size && size >= MIN_CLIENTS) else {
            return Ok(());
        };

        let mut connected = Vec::new();
        let mut outcome = Ok(());
        while outcome.is_ok() && !permits.is_empty() {
            let group = permits.split_off(permits.len().saturating_sub(PARALLEL_CONNECTS));
            for result in
                join_all(group.into_iter().map(|permit| self.connect(permit, probes.to_vec()))).await
            {
                match result {
                    Ok(extra) => connected.push(extra),
                    Err(error) => outcome = Err(error),
                }
            }
        }

        let mut extras = self.extras.lock().await;
        extras.append(&mut connected);
        self.size = extras.len();
        outcome.inspect(|()| {
            tracing::info!(client_id = self.client_id, clients = self.size, "added Kafka clients")
        })
    }

    /// A slow or refused connection during a batch would look like an unresponsive partition. A request for offsets
    /// opens the connection beforehand, and fetches only its own topic's metadata.
    async fn connect(&self, permit: Permit, probes: Vec<TopicPartition>) -> Result<Extra, Error> {
        let mut config = self.options.producer(&self.client_id);
        config.set("linger.ms", &self.linger_ms);
        let client = Client::create(&self.options, config, self.acks.clone()).await?;

        for TopicPartition { topic, partition } in probes {
            let handle = Arc::clone(&client.handle);
            let request = move || handle.client().fetch_watermarks(&topic, partition, CONNECT_TIMEOUT);
            tokio::task::spawn_blocking(request).await?.map_err(Error::kafka("failed to reach a leader"))?;
        }
        Ok(Extra { client, _permit: permit })
    }

    async fn shrink_to(&mut self, size: usize) {
        if size < self.size {
            let surplus = self.extras.lock().await.split_off(size);
            self.size = size;
            close_all(surplus).await;
            tracing::info!(client_id = self.client_id, clients = size, "closed Kafka clients");
        }
    }
}

async fn close_all(extras: Vec<Extra>) {
    join_all(extras.into_iter().map(async |extra| extra.client.close().await)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grows_after(request_times_ms: &[u64]) -> bool {
        let mut pool = Pool::default();
        let load = Load { per_connection: 6, per_broker: 6 };
        for ms in request_times_ms {
            pool.observe(load, Duration::from_millis(*ms), || Demand { clients: 6, ..Demand::default() });
        }
        pool.demand.borrow().clients > 0
    }

    #[test]
    fn pool_grows_for_a_distant_broker_but_not_for_a_busy_cpu() {
        assert!(grows_after(&[7, 7, 7]));
        assert!(!grows_after(&[1, 7, 7, 7]));
        assert!(grows_after(&[1, 250, 250, 250]));
    }

    #[test]
    fn single_slow_phases_do_not_keep_the_pool() {
        let mut pool = Pool::default();
        pool.demand.send_replace(Demand { clients: 6, ..Demand::default() });
        let resizer = pool.demand.subscribe();

        for ms in [1, 250, 1, 250, 250, 1] {
            pool.observe(
                Load { per_connection: 1, per_broker: 6 },
                Duration::from_millis(ms),
                Demand::default,
            );
        }

        assert!(!resizer.has_changed().unwrap());
    }
}
