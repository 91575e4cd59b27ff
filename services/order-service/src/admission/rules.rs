//! Computes a replica's quota of new orders from the censuses, without I/O.
//!
//! The backlog may be as large as the number of orders that finished within the last `max_backlog`. By Little's law, an
//! order that is accepted at this limit takes about `max_backlog` to finish. During an outage, refusing orders would
//! not help, so only `max_open` applies.
//!
//! **Progress** is an order's second answer, even after its cancellation, because only that needs every service.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use crate::store::open_orders::Census;

/// The lowest limit of the backlog. It lets an idle shop accept a burst, although its throughput is zero.
pub(super) const MIN_BACKLOG: i64 = 1000;
/// A reported outage counts only after this time without progress, because overload also delays heartbeats.
const ASK_AFTER: Duration = Duration::from_secs(2);
/// This time without any progress is an outage, although nothing reports one. Overload can imitate a shorter silence.
const SILENT_OUTAGE_AFTER: Duration = Duration::from_mins(1);
/// With a small backlog, a census is due only after this many orders or this time, which saves queries.
const CENSUS_AFTER_ORDERS: i64 = 100;
/// A silence is counted from a census, so this time adds to `SILENT_OUTAGE_AFTER`. The manual promises the 65th second.
const CENSUS_AFTER: Duration = Duration::from_secs(2);

/// The settings `orders.max_open` and `orders.max_backlog_ms`.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) max_open: i64,
    pub(crate) max_backlog: Duration,
}

/// The number of orders that finished between two censuses.
struct Finished {
    at: Instant,
    orders: i64,
}

pub(super) struct History {
    limits: Limits,
    last: Census,
    /// `None` before the first census.
    counted_at: Option<Instant>,
    /// The replica's number of orders at the last census.
    placed: i64,
    placed_at: Instant,
    progressed_at: Instant,
    finished: VecDeque<Finished>,
}

impl History {
    pub(super) fn new(limits: Limits, now: Instant) -> Self {
        Self {
            limits,
            last: Census::default(),
            counted_at: None,
            placed: 0,
            placed_at: now,
            progressed_at: now,
            finished: VecDeque::new(),
        }
    }

    pub(super) fn newest_id(&self) -> i64 {
        self.last.newest_id
    }

    pub(super) fn is_census_due(&self, placed: i64, now: Instant) -> bool {
        self.has_large_backlog()
            || placed - self.placed >= CENSUS_AFTER_ORDERS
            || self.counted_at.is_none_or(|at| now - at >= CENSUS_AFTER)
    }

    /// `placed` is the number of orders that this replica has placed since it started.
    pub(super) fn record(&mut self, census: Census, placed: i64, now: Instant) {
        let finished = (self.last.open - census.still_open).max(0);
        self.finished.push_back(Finished { at: now, orders: finished });
        self.finished.retain(|one| now - one.at < self.limits.max_backlog);

        // An idle shop is not stalled.
        if census.answered_at_ms != self.last.answered_at_ms || self.last.backlog == 0 {
            self.progressed_at = now;
        }
        if placed != self.placed {
            self.placed_at = now;
        }

        self.last = census;
        self.placed = placed;
        self.counted_at = Some(now);
    }

    /// Whether a reported outage would matter now.
    pub(super) fn may_have_outage(&self, now: Instant) -> bool {
        !self.limits.max_backlog.is_zero()
            && self.has_large_backlog()
            && now - self.progressed_at >= ASK_AFTER
    }

    /// How many more orders the replica may place.
    pub(super) fn quota(&self, has_outage: bool, now: Instant) -> i64 {
        let Limits { max_open, max_backlog } = self.limits;
        let room = max_open - self.last.open;
        if max_backlog.is_zero() || has_outage || now - self.progressed_at >= SILENT_OUTAGE_AFTER {
            return room;
        }

        let finished: i64 = self.finished.iter().map(|one| one.orders).sum();
        let quota = finished.max(MIN_BACKLOG) - self.last.backlog;
        // A backlog of failing events may need a new order's success before they can become dead letters.
        let least = i64::from(now - self.placed_at >= max_backlog);
        room.min(quota.max(least))
    }

    fn has_large_backlog(&self) -> bool {
        self.last.backlog >= MIN_BACKLOG / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { max_open: 100_000, max_backlog: Duration::from_secs(5) };
    const TICKS_PER_SECOND: i64 = 4;

    /// A simulated shop, which finishes its orders in turn.
    struct Model {
        history: History,
        now: Instant,
        tick: i64,
        quota: i64,
        placed: i64,
        /// The tick at which each order of the backlog was placed.
        backlog: VecDeque<i64>,
        old_stuck_orders: i64,
        commit_every_seconds: i64,
        reports_outage: bool,
        confirmations: i64,
        slowest_seconds: i64,
    }

    impl Model {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                history: History::new(LIMITS, now),
                now,
                tick: 0,
                quota: MIN_BACKLOG,
                placed: 0,
                backlog: VecDeque::new(),
                old_stuck_orders: 0,
                commit_every_seconds: 0,
                reports_outage: false,
                confirmations: 0,
                slowest_seconds: 0,
            }
        }

        /// `offered` and `capacity` are orders per second. Returns the number of refused orders.
        fn run(&mut self, seconds: i64, offered: i64, capacity: i64) -> i64 {
            let placed_before = self.placed;
            let ticks_per_commit = (self.commit_every_seconds * TICKS_PER_SECOND).max(1);
            for _ in 0..seconds * TICKS_PER_SECOND {
                self.tick += 1;
                self.now += Duration::from_secs(1) / TICKS_PER_SECOND as u32;
                if self.tick % ticks_per_commit == 0 {
                    self.finish(capacity * ticks_per_commit / TICKS_PER_SECOND);
                }
                self.place_and_count(offered / TICKS_PER_SECOND);
            }
            seconds * offered - (self.placed - placed_before)
        }

        fn finish(&mut self, orders: i64) {
            for placed_at in self.backlog.drain(..self.backlog.len().min(orders as usize)) {
                self.confirmations += 1;
                self.slowest_seconds = self.slowest_seconds.max((self.tick - placed_at) / TICKS_PER_SECOND);
            }
        }

        fn place_and_count(&mut self, offered: i64) {
            let still_open = self.backlog.len() as i64 + self.old_stuck_orders;
            let accepted = self.quota.clamp(0, offered);
            self.backlog.extend((0..accepted).map(|_| self.tick));
            self.placed += accepted;

            let census = Census {
                open: still_open + accepted,
                answered_at_ms: self.confirmations,
                backlog: self.backlog.len() as i64,
                still_open,
                newest_id: 0,
            };
            self.history.record(census, self.placed, self.now);
            let has_outage = self.reports_outage && self.history.may_have_outage(self.now);
            self.quota = self.history.quota(has_outage, self.now);
        }
    }

    #[test]
    fn overload_keeps_the_latency_bounded_however_rarely_the_consumers_commit() {
        for capacity in [20, 400, 8000] {
            for commit_every_seconds in [0, 5] {
                let mut shop = Model { commit_every_seconds, ..Model::new() };
                shop.run(120, 0, capacity);
                shop.run(600, 3 * capacity, capacity);

                let bound = (MIN_BACKLOG / capacity).max(5);
                assert!(shop.slowest_seconds <= bound + 5, "{capacity}: {} s", shop.slowest_seconds);

                // If one commit takes all of `max_backlog`, the limit cannot grow beyond its minimum.
                let possible =
                    capacity.min(MIN_BACKLOG.checked_div(commit_every_seconds).unwrap_or(capacity));
                assert!(shop.confirmations >= 600 * possible * 8 / 10, "{capacity}: {}", shop.confirmations);
            }
        }
    }

    #[test]
    fn reported_outage_leaves_only_max_open() {
        let mut shop = Model { reports_outage: true, ..Model::new() };
        assert_eq!(shop.run(10, 200, 800) + shop.run(480, 200, 0), 0);
        assert!(shop.run(60, 200, 0) > 0);
        assert_eq!(shop.backlog.len() as i64, LIMITS.max_open);
    }

    #[test]
    fn reported_outage_is_ignored_while_orders_are_confirmed() {
        let mut shop = Model { reports_outage: true, ..Model::new() };
        shop.run(60, 1200, 400);
        assert!(shop.slowest_seconds <= 6);
    }

    #[test]
    fn unreported_outage_admits_single_orders_for_a_minute_and_then_all() {
        let mut shop = Model::new();
        shop.run(59, 400, 0);
        assert!((MIN_BACKLOG + 10..=MIN_BACKLOG + 12).contains(&shop.placed), "{}", shop.placed);

        shop.run(2, 400, 0);
        assert_eq!(shop.run(60, 400, 0), 0);
    }

    #[test]
    fn unreported_outage_that_follows_a_census_lifts_the_limit_by_the_65th_second() {
        let mut now = Instant::now();
        let mut history = History::new(LIMITS, now);
        history.record(Census::default(), 0, now);

        for tick in 1..=64 * TICKS_PER_SECOND {
            now += Duration::from_secs(1) / TICKS_PER_SECOND as u32;
            let open = MIN_BACKLOG.min(20 * tick / TICKS_PER_SECOND);
            if history.is_census_due(open, now) {
                let still_open = history.last.open;
                history.record(Census { open, backlog: open, still_open, ..Census::default() }, open, now);
            }
        }

        assert_eq!(history.quota(false, now), LIMITS.max_open - MIN_BACKLOG);
    }

    #[test]
    fn cancellations_do_not_hide_an_outage() {
        let mut shop = Model::new();
        for _second in 0..65 {
            shop.run(1, 40, 0);
            shop.backlog.pop_front();
        }
        assert_eq!(shop.run(10, 40, 0), 0);
    }

    #[test]
    fn old_stuck_orders_cause_no_refusal() {
        assert_eq!(Model { old_stuck_orders: 20_000, ..Model::new() }.run(60, 40, 400), 0);
    }
}
