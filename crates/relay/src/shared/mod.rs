//! The connections and tasks that the outboxes of one database share. With this sharing, the relay's cost depends on
//! the number of events, not on the number of outboxes.
//!
//! * An outbox is **asleep** once a poll has found no pending row. The poll must also prove that no open transaction
//!   has taken an id and can still commit a row with that id. A sleeping outbox holds no connection, and sends queries
//!   only in the slow round (see below).
//! * The [`watcher`] reads the id sequences of all sleeping outboxes, up to 100 per statement, and wakes each outbox
//!   whose sequence has changed.
//! * A polling worker borrows a connection and a Kafka producer from a [`pool`], for one iteration at a time.
//! * The **slow round** is a cycle in which each outbox does its periodic work, whether or not its sequence has
//!   changed. The outbox checks for requeued rows and for a new publish mode, updates its gauges, and searches for
//!   pending rows that the workers have missed. Each outbox has its own position (`moment`) in the round, which spreads
//!   the load evenly.
//!
//! None of this affects the order of events, which rests on the shard locks alone. A missed wake-up delays an event
//! until the slow round, and cannot lose it. [`tenants`] discovers and publishes the outboxes that match a schema
//! pattern.

mod pool;
pub(crate) mod tenants;
mod watcher;

use std::{
    sync::atomic::{AtomicI32, Ordering::Relaxed},
    time::Duration,
};

use messaging::producer::Producer;
use tokio::{
    sync::{Mutex, Semaphore},
    time::Instant,
};
use tokio_postgres::Client;

use crate::routing::cluster::BrokersCluster;
pub(crate) use pool::{Connections, Lease, Pool, schema_of};
use watcher::Watcher;

/// The number of connections per database that are reserved for work other than publishing. The watcher, `LISTEN`,
/// `Database::checks` and `Database::maintenance` have one each.
pub(crate) const OTHER_CONNECTIONS: usize = 4;

/// Each additional outbox lengthens the slow round by this much, up to [`LONGEST_ROUND`]. Until the round reaches that
/// length, more outboxes therefore do not increase its queries per second. Each visit costs over 10 ms of CPU time,
/// because Postgres plans every statement again for the next schema.
const ROUND_PER_OUTBOX: Duration = Duration::from_millis(500);
const LONGEST_ROUND: Duration = Duration::from_secs(60);
const MAX_SAMPLERS: usize = 4;

/// The shared state of the outboxes whose URLs differ only in their schema.
pub(crate) struct Database {
    /// The name of the first source in this database, for logs and Kafka's client id.
    pub(crate) name: String,
    /// Whether there can be more than one outbox.
    pub(crate) is_shared: bool,
    pub(crate) watcher: Watcher,
    pub(crate) workers: Pool<Connections>,
    /// One connection for quick queries, such as the gauges.
    pub(crate) checks: Pool<Client>,
    /// One connection for work that can take minutes, such as partition maintenance.
    pub(crate) maintenance: Pool<Client>,
    pub(crate) brokers_cluster: Mutex<BrokersCluster>,
    /// Limits the Kafka clients that sample topics with added partitions.
    pub(crate) samplers: Semaphore,
    outboxes: AtomicI32,
    started: Instant,
}

impl Database {
    pub(crate) fn new(name: &str, is_shared: bool, worker_connections: usize) -> Self {
        Self {
            name: name.to_owned(),
            is_shared,
            watcher: Watcher::default(),
            workers: Pool::new(worker_connections, is_shared),
            checks: Pool::new(1, is_shared),
            maintenance: if is_shared { Pool::new(1, true) } else { Pool::without_reuse() },
            brokers_cluster: Mutex::default(),
            samplers: Semaphore::new(MAX_SAMPLERS),
            outboxes: AtomicI32::new(0),
            started: Instant::now(),
        }
    }

    /// Adds `change` to the number of outboxes, which determines the length of the slow round.
    pub(crate) fn count_outboxes(&self, change: i32) {
        self.outboxes.fetch_add(change, Relaxed);
    }

    pub(crate) fn outboxes(&self) -> usize {
        usize::try_from(self.outboxes.load(Relaxed)).unwrap_or(0)
    }

    /// The time until the slow round next reaches `moment`, which is a position in the round from 0 to 1. If the whole
    /// round is shorter than `interval`, as it is with few outboxes, this returns `interval`.
    pub(crate) fn round_wait(&self, moment: f64, interval: Duration) -> Duration {
        let others = u32::try_from(self.outboxes.load(Relaxed) - 1).unwrap_or(0);
        let round = (ROUND_PER_OUTBOX * others).min(LONGEST_ROUND);
        if round <= interval {
            return interval;
        }
        round.mul_f64(1.0 - (self.started.elapsed().div_duration_f64(round) + moment).fract())
    }

    /// Closes the idle Kafka producers.
    pub(crate) async fn close(&self) {
        let producers = self.workers.drain().into_iter().filter_map(|idle| idle.producer);
        futures::future::join_all(producers.map(Producer::retire)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interval between two runs grows to at most one minute.
    #[test]
    fn periodic_work_runs_less_often_as_the_number_of_outboxes_grows() {
        let (database, second) = (Database::new("shop", true, 1), Duration::from_secs(1));
        let wait_s = |moment| database.round_wait(moment, second).as_secs_f64().round();
        database.count_outboxes(1);
        assert_eq!(wait_s(0.5), 1.0);
        database.count_outboxes(40);
        assert_eq!((wait_s(0.25), wait_s(0.5)), (15.0, 10.0));
        database.count_outboxes(5000);
        assert_eq!(wait_s(0.5), 30.0);
    }
}
