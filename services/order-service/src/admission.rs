//! Backpressure: decides whether `PlaceOrder` may add to the open orders.
//!
//! An order is **open** until it is completed or cancelled. The counts come from the database, so replicas agree.
//!
//! * While orders are moving, the shop holds as many open orders as it has finished in the last `max_backlog`. By
//!   Little's law, a new order then takes about that long.
//! * While no order moves, as in a broker outage, refusing orders would not help the pipeline. Only `max_open` applies.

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

/// A backlog of this size is always allowed, so that a quiet shop can take a burst.
const MIN_BACKLOG: i64 = 1000;
/// The pipeline counts as stalled if no order was confirmed or completed for this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Customers can cancel during an outage. More finished orders than this in one census must be the pipeline's work.
const MAX_CANCELLED_BY_CUSTOMERS: i64 = 20;
const CENSUS_INTERVAL: Duration = Duration::from_millis(250);
/// Far from the limits, a census is taken only after this many new orders.
const CENSUS_AFTER_ORDERS: i64 = 100;

/// `RESOURCE_EXHAUSTED` with the retry hint of gRPC's retry design (gRFC A6).
pub(crate) fn overloaded(reason: &str, retry_after: Duration) -> Status {
    let ms = retry_after.as_millis() as u64;
    let mut status = Status::resource_exhausted(format!(
        "{reason}; retry in {ms} ms with the same idempotency key, in case an earlier attempt has succeeded"
    ));
    status.metadata_mut().insert("grpc-retry-pushback-ms", ms.into());
    status
}

/// `orders.max_open` and `orders.max_backlog_ms`.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) max_open: i64,
    pub(crate) max_backlog: Duration,
}

#[derive(Clone)]
pub(crate) struct Admission {
    limits: Limits,
    /// How many more orders may be placed before the next census.
    room: Arc<AtomicI64>,
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, room: Arc::new(AtomicI64::new(limits.max_open)) }
    }

    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.room.load(Relaxed) > 0 {
            return Ok(());
        }
        // Clients add no jitter to a hint.
        Err(overloaded("too many orders are open", Duration::from_millis(fastrand::u64(500..1500))))
    }

    pub(crate) fn count_placed(&self) {
        self.room.fetch_sub(1, Relaxed);
    }

    /// Keeps the room up to date until `shutdown`.
    pub(crate) async fn run(
        self,
        db: DatabaseConnection,
        shutdown: CancellationToken,
    ) -> Result<(), Infallible> {
        let (mut history, mut granted) = (History::default(), self.limits.max_open);
        let counting = async {
            loop {
                tokio::time::sleep(CENSUS_INTERVAL).await;
                let room = self.room.load(Relaxed);
                if room > 0 && granted - room < CENSUS_AFTER_ORDERS && history.last.open < MIN_BACKLOG / 2 {
                    continue;
                }
                match database::answered(open_orders::census(&db, history.last.newest_id)).await {
                    Ok(census) => {
                        granted = history.record(census, self.limits, Instant::now());
                        self.room.store(granted, Relaxed);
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
    moved_at: Option<Instant>,
    /// How many orders each recent census found finished.
    finished: VecDeque<(Instant, i64)>,
}

impl History {
    /// Returns the room that `census` leaves.
    fn record(&mut self, census: Census, limits: Limits, now: Instant) -> i64 {
        let finished = (self.last.open - census.still_open).max(0);
        if census.confirmed_checksum != self.last.confirmed_checksum || finished > MAX_CANCELLED_BY_CUSTOMERS
        {
            self.moved_at = Some(now);
        }
        self.finished.push_back((now, finished));
        self.finished.retain(|(at, _)| now - *at < limits.max_backlog);
        self.last = census;

        let room = limits.max_open - census.open;
        if limits.max_backlog.is_zero() || self.moved_at.is_none_or(|at| now - at >= STALLED_AFTER) {
            return room;
        }
        let finished: i64 = self.finished.iter().map(|(_, count)| count).sum();
        room.min(finished.max(MIN_BACKLOG) - census.recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { max_open: 100_000, max_backlog: Duration::from_secs(5) };

    /// A shop that finishes its orders at a given rate.
    struct Model {
        history: History,
        now: Instant,
        room: i64,
        moving: i64,
        stuck: i64,
    }

    impl Model {
        fn new(stuck: i64) -> Self {
            Self { history: History::default(), now: Instant::now(), room: LIMITS.max_open, moving: 0, stuck }
        }

        /// Rates are per second. Returns the number of rejected orders.
        fn run(&mut self, seconds: i64, offered: i64, capacity: i64) -> i64 {
            let mut rejected = 0;
            for _ in 0..seconds * 4 {
                let (left, placed) = ((self.moving - capacity / 4).max(0), self.room.clamp(0, offered / 4));
                rejected += offered / 4 - placed;
                self.moving = left + placed;
                self.now += CENSUS_INTERVAL;
                let census = Census {
                    open: self.moving + self.stuck,
                    recent: self.moving,
                    still_open: left + self.stuck,
                    ..Census::default()
                };
                self.room = self.history.record(census, LIMITS, self.now);
            }
            rejected
        }
    }

    #[test]
    fn overload_leaves_about_five_seconds_of_work() {
        for capacity in [400, 8000] {
            let mut shop = Model::new(0);
            assert!(shop.run(120, 3 * capacity, capacity) > 0);
            assert!((4 * capacity..=6 * capacity).contains(&shop.moving), "{}", shop.moving);
        }
    }

    #[test]
    fn an_outage_rejects_nothing_below_max_open() {
        let mut shop = Model::new(0);
        assert_eq!(shop.run(10, 400, 800) + shop.run(240, 400, 0), 0);
        assert!(shop.run(60, 400, 0) > 0);
        assert_eq!(shop.moving, LIMITS.max_open);
    }

    #[test]
    fn cancellations_during_an_outage_are_no_progress() {
        assert_eq!(Model::new(0).run(60, 400, 8), 0);
    }

    #[test]
    fn old_stuck_orders_do_not_close_the_shop() {
        assert_eq!(Model::new(20_000).run(60, 40, 400), 0);
    }
}
