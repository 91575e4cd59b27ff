//! Backpressure: decides whether `PlaceOrder` may accept another order, given how many orders are still open.
//!
//! An order is **open** until it is completed or cancelled. A **census** is one query that counts the open orders. The
//! counts come from the database, so all replicas agree. The **pipeline** is the path that an order's events take
//! through the outboxes, Kafka and the other services.
//!
//! * While the pipeline is running, the limit on open orders depends on the throughput. `max_backlog` is a duration,
//!   five seconds by default. The limit is the number of orders that finished within the last `max_backlog`, or
//!   `MIN_BACKLOG` if that is higher. By Little's law, a new order that is accepted at this limit takes about
//!   `max_backlog` to finish.
//! * While the pipeline is stalled, as in a broker outage, refusing orders would not help it recover. Only the fixed
//!   limit `max_open` applies.

use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use sea_orm::DatabaseConnection;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::store::open_orders::{self, Census};

/// The minimum value of the throughput-based limit on open orders. It lets an idle shop accept a burst of orders, even
/// though the shop's throughput is zero.
const MIN_BACKLOG: i64 = 1000;
/// The pipeline counts as stalled if no order was confirmed or completed for this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The pipeline is considered running if more orders than this have finished since the open orders were last counted. A
/// few finished orders prove nothing, because customers can cancel orders even during an outage.
const MAX_CANCELLED_BY_CUSTOMERS: i64 = 20;
const CENSUS_INTERVAL: Duration = Duration::from_millis(250);
/// At low load, the open orders are recounted only after this many new orders, which saves queries. Low load means that
/// fewer than `MIN_BACKLOG / 2` orders are open. The orders are also recounted whenever `Admission::quota` is used up.
const CENSUS_AFTER_ORDERS: i64 = 100;

/// Builds a `RESOURCE_EXHAUSTED` status that tells the client to retry after `retry_after`. The delay is sent in the
/// metadata key `grpc-retry-pushback-ms`, which gRPC's retry design (gRFC A6) defines.
pub(crate) fn overloaded(reason: &str, retry_after: Duration) -> Status {
    let ms = retry_after.as_millis() as u64;
    let mut status = Status::resource_exhausted(format!(
        "{reason}; retry in {ms} ms with the same idempotency key, in case an earlier attempt has succeeded"
    ));
    status.metadata_mut().insert("grpc-retry-pushback-ms", ms.into());
    status
}

/// The settings `orders.max_open` and `orders.max_backlog_ms`.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) max_open: i64,
    pub(crate) max_backlog: Duration,
}

#[derive(Clone)]
pub(crate) struct Admission {
    limits: Limits,
    /// How many more orders this replica may accept. Each placed order decrements the quota. The quota is recomputed
    /// whenever the open orders are counted.
    quota: Arc<AtomicI64>,
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, quota: Arc::new(AtomicI64::new(limits.max_open)) }
    }

    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.quota.load(Relaxed) > 0 {
            return Ok(());
        }
        // Randomize the retry delay, because gRPC clients add no jitter to a delay that the server specifies.
        Err(overloaded("too many orders are open", Duration::from_millis(fastrand::u64(500..1500))))
    }

    pub(crate) fn count_placed(&self) {
        self.quota.fetch_sub(1, Relaxed);
    }

    /// Runs until `shutdown`. Periodically counts the open orders and updates `quota`.
    pub(crate) async fn run(
        self,
        db: DatabaseConnection,
        shutdown: CancellationToken,
    ) -> Result<(), Infallible> {
        let (mut history, mut granted) = (History::default(), self.limits.max_open);
        let counting = async {
            loop {
                tokio::time::sleep(CENSUS_INTERVAL).await;
                let quota = self.quota.load(Relaxed);
                if quota > 0 && granted - quota < CENSUS_AFTER_ORDERS && history.last.open < MIN_BACKLOG / 2 {
                    continue;
                }
                match database::with_timeout(open_orders::census(&db, history.last.newest_id)).await {
                    Ok(census) => {
                        granted = history.record(census, self.limits, Instant::now());
                        self.quota.store(granted, Relaxed);
                    }
                    Err(error) => tracing::debug!(%error, "failed to count the open orders"),
                }
            }
        };
        shutdown.run_until_cancelled(counting).await;
        Ok(())
    }
}

#[derive(Default)]
struct History {
    last: Census,
    progressed_at: Option<Instant>,
    /// One entry for each recent count of the open orders. An entry holds the time of the count, and the number of
    /// orders that finished since the previous count.
    finished: VecDeque<(Instant, i64)>,
}

impl History {
    /// Records the latest count of the open orders, and returns how many more orders may be placed.
    fn record(&mut self, census: Census, limits: Limits, now: Instant) -> i64 {
        let finished = (self.last.open - census.still_open).max(0);
        if census.confirmed_checksum != self.last.confirmed_checksum || finished > MAX_CANCELLED_BY_CUSTOMERS
        {
            self.progressed_at = Some(now);
        }
        self.finished.push_back((now, finished));
        self.finished.retain(|(at, _)| now - *at < limits.max_backlog);
        self.last = census;

        let quota = limits.max_open - census.open;
        if limits.max_backlog.is_zero() || self.progressed_at.is_none_or(|at| now - at >= STALLED_AFTER) {
            return quota;
        }
        let finished: i64 = self.finished.iter().map(|(_, count)| count).sum();
        quota.min(finished.max(MIN_BACKLOG) - census.recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { max_open: 100_000, max_backlog: Duration::from_secs(5) };

    /// A simulated shop that finishes its orders at a given rate.
    struct Model {
        history: History,
        now: Instant,
        quota: i64,
        moving: i64,
        stuck: i64,
    }

    impl Model {
        fn new(stuck: i64) -> Self {
            Self {
                history: History::default(),
                now: Instant::now(),
                quota: LIMITS.max_open,
                moving: 0,
                stuck,
            }
        }

        /// Runs the simulation for `seconds`. In each second, customers try to place `offered` orders, and the shop can
        /// finish `capacity` orders. Returns the number of rejected orders.
        fn run(&mut self, seconds: i64, offered: i64, capacity: i64) -> i64 {
            let mut rejected = 0;
            for _ in 0..seconds * 4 {
                let (left, placed) = ((self.moving - capacity / 4).max(0), self.quota.clamp(0, offered / 4));
                rejected += offered / 4 - placed;
                self.moving = left + placed;
                self.now += CENSUS_INTERVAL;
                let census = Census {
                    open: self.moving + self.stuck,
                    recent: self.moving,
                    still_open: left + self.stuck,
                    ..Census::default()
                };
                self.quota = self.history.record(census, LIMITS, self.now);
            }
            rejected
        }
    }

    #[test]
    fn overloaded_service_limits_its_backlog_to_about_five_seconds_of_work() {
        for capacity in [400, 8000] {
            let mut shop = Model::new(0);
            assert!(shop.run(120, 3 * capacity, capacity) > 0);
            assert!((4 * capacity..=6 * capacity).contains(&shop.moving), "{}", shop.moving);
        }
    }

    #[test]
    fn orders_are_accepted_up_to_the_max_open_limit_during_an_outage() {
        let mut shop = Model::new(0);
        assert_eq!(shop.run(10, 400, 800) + shop.run(240, 400, 0), 0);
        assert!(shop.run(60, 400, 0) > 0);
        assert_eq!(shop.moving, LIMITS.max_open);
    }

    #[test]
    fn a_few_cancellations_during_an_outage_do_not_trigger_backpressure() {
        assert_eq!(Model::new(0).run(60, 400, 8), 0);
    }

    #[test]
    fn admission_does_not_count_open_orders_older_than_a_minute_as_backlog() {
        assert_eq!(Model::new(20_000).run(60, 40, 400), 0);
    }
}
