//! Runs the rules on a simulated clock, and checks how long a healthy key waits for others.
//!
//! `tests.rs` checks safety on a few records. This model has no faults of its own, and enough records to reach the
//! limits on memory.

use std::{collections::HashSet, time::UNIX_EPOCH};

use events::Place;
use fastrand::Rng;
use messaging::{Received, TopicPartition};
use telemetry::Reason;
use uuid::Uuid;

use super::{retry::History, *};
use crate::event::WaitingRow;

const SEEDS: u64 = 5;
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
const RUN_LENGTH: usize = 64;

/// An event's offset is also its id and its row.
type Offset = i64;
type Key = u32;

struct Row {
    history: History,
    priority: Priority,
    due_at: Instant,
}

struct InFlight {
    request: Request,
    answer: Answer,
    ends_at: Instant,
}

/// The handler gets the keys of a request, and how often its first event has been posted before.
struct Simulation<H> {
    handler: H,
    started: Instant,
    now: Instant,
    step: Duration,
    next_save: Instant,
    partition: Partition,
    delivery: Delivery,
    in_flight: Vec<InFlight>,

    log: Vec<Key>,
    posts: BTreeMap<Offset, usize>,
    inbox: BTreeSet<Offset>,
    last_applied: BTreeMap<Key, Offset>,
    waiting: BTreeMap<Key, BTreeMap<Offset, Row>>,
    stored_events: usize,
}

fn answer(outcome: Outcome, millis: u64) -> Answer {
    Answer { outcome, reason: Reason::plain(""), took: Duration::from_millis(millis) }
}

impl<H: FnMut(&[Key], usize) -> Answer> Simulation<H> {
    fn new(max_batch: usize, handler: H) -> Self {
        let mut delivery = Delivery::new(Policy {
            concurrency: 16,
            max_batch,
            retry_for: Duration::from_hours(24),
            max_delay: Duration::from_mins(5),
            dead_letters_hold_keys: true,
        });
        let partition: Partition = TopicPartition { topic: "t".to_owned(), partition: 0 }.into();
        delivery.assign(partition.clone(), 0);

        let now = Instant::now();
        Self {
            handler,
            started: now,
            now,
            step: Duration::from_millis(10),
            next_save: now,
            partition,
            delivery,
            in_flight: Vec::new(),
            log: Vec::new(),
            posts: BTreeMap::new(),
            inbox: BTreeSet::new(),
            last_applied: BTreeMap::new(),
            waiting: BTreeMap::new(),
            stored_events: 0,
        }
    }

    fn event(&self, offset: Offset) -> Event {
        let key = self.log[offset as usize].to_string();
        let place = Place { topic: "t".to_owned(), partition: 0, offset };
        let record = Received::new(place, Some(key.as_bytes()), None, []);
        Event { id: Some(Uuid::from_u128(offset as u128)), ..Event::new(record, UNIX_EPOCH, "id") }
    }

    fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) {
        let start = self.now;
        while !is_done(self) {
            assert!(self.now - start < limit, "no progress within {limit:?}");
            self.now += self.step;
            self.delivery.advance_time(self.now);
            self.answer();
            self.check();
            self.read();
            self.post();
            self.delivery.watch_starvation(false, self.now);
            if self.now >= self.next_save || self.delivery.has_urgent_changes() {
                self.save();
            }
        }
    }

    fn append_and_await(&mut self, key: Key, limit: Duration) {
        let offset = self.log.len() as Offset;
        self.log.push(key);
        self.run_until(limit, |simulation| simulation.inbox.contains(&offset));
    }

    fn read(&mut self) {
        let end = self.log.len() as Offset;
        let mut next = self.delivery.queues.window(&self.partition).unwrap().next_offset;
        while next < end && !self.delivery.queues.is_full() {
            self.delivery.receive(&self.partition, self.event(next));
            next += 1;
        }
        self.delivery.starvation.set_has_unread_records(next < end);
    }

    fn check(&mut self) {
        for ticket in self.delivery.take_checks() {
            let offset = ticket.event.first_offset;
            let queue = self.waiting.get(&self.log[offset as usize]);
            let mut predecessors = queue.into_iter().flat_map(|queue| queue.range(..offset));
            let standing = match self.inbox.contains(&offset) {
                true => Standing::Applied,
                false if predecessors.any(|(earlier, _)| !self.inbox.contains(earlier)) => Standing::Held,
                false => Standing::Open,
            };
            self.delivery.checked(ticket, standing, self.now);
        }
    }

    fn post(&mut self) {
        while let Some(request) = self.delivery.take_request(self.now, |_| true) {
            let keys =
                Vec::from_iter(request.tickets.iter().map(|one| self.log[one.event.first_offset as usize]));
            let posts = self.posts.entry(request.tickets[0].event.first_offset).or_default();
            let answer = (self.handler)(&keys, *posts);
            *posts += 1;
            self.in_flight.push(InFlight { ends_at: self.now + answer.took, request, answer });
        }
    }

    fn answer(&mut self) {
        for InFlight { request, answer, .. } in self.in_flight.extract_if(.., |one| one.ends_at <= self.now) {
            for ticket in request.tickets.iter().filter(|_| answer.outcome == Outcome::Success) {
                let offset = ticket.event.first_offset;
                let previous = self.last_applied.insert(self.log[offset as usize], offset);
                assert!(previous < Some(offset), "{offset} is repeated, or follows {previous:?}");
                self.inbox.insert(offset);
            }
            self.delivery.answered(request, answer, self.now);
        }
    }

    fn save(&mut self) {
        self.next_save = self.now + SAVE_INTERVAL;
        let changes = self.delivery.take_changes();
        for Waiting { event, history, schedule, .. } in changes.waiting {
            let mut row = Row {
                history: History { failure: None, ..history },
                priority: Priority::Ordinary,
                due_at: self.now,
            };
            if let Schedule::After { delay, priority } = schedule {
                row.priority = priority;
                row.due_at += delay;
            }
            let offset = event.first_offset;
            self.waiting.entry(self.log[offset as usize]).or_default().insert(offset, row);
            self.stored_events += 1;
        }
        for event in changes.applied {
            let offset = event.first_offset;
            self.waiting.get_mut(&self.log[offset as usize]).unwrap().remove(&offset);
        }

        self.waiting.retain(|_, queue| !queue.is_empty());
        Share::ALL.into_iter().for_each(|share| self.load(share));
    }

    /// Does what `load.sql` does.
    fn load(&mut self, share: Share) {
        let room = self.delivery.queues.room(share).events;
        let loaded = HashSet::<Offset>::from_iter(self.delivery.queues.loaded_rows());
        let mut due = Vec::from_iter(self.waiting.values().filter(|queue| {
            let (offset, row) = queue.first_key_value().unwrap();
            let is_first_retry = row.history.attempts <= 1 && self.now < row.due_at + Duration::from_secs(10);
            row.priority == share.priority()
                && row.due_at <= self.now
                && !loaded.contains(offset)
                && (is_first_retry || matches!(share, Share::Overdue(_)))
        }));
        due.sort_by_key(|queue| queue.values().next().map(|row| row.due_at));
        if let Share::FirstRetries(_) = share {
            due.reverse();
        }

        for queue in due.into_iter().take(room) {
            let row = queue.values().next().unwrap();
            let length = if row.history.attempts == 0 { RUN_LENGTH } else { 1 };
            let event = |&id| Arc::new(Event { row: Some(WaitingRow { id, revision: 0 }), ..self.event(id) });
            self.delivery.load(Run {
                partition: self.partition.clone(),
                share,
                due_at: UNIX_EPOCH + (row.due_at - self.started),
                history: row.history.clone(),
                events: queue.keys().take(length).map(event).collect(),
            });
        }
    }
}

#[test]
fn key_passes_the_backlogs_of_slow_keys_within_ten_seconds() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let slow_keys = random.u32(1..5);
        let millis = random.u64(50..1000);
        let mut simulation = Simulation::new(1, |_: &[Key], _| answer(Outcome::Success, millis));
        simulation.log.extend((0..20_000).map(|_| random.u32(0..slow_keys)));

        simulation.append_and_await(slow_keys, Duration::from_secs(10));

        let applied = simulation.inbox.len();
        simulation.run_until(Duration::from_mins(5), |simulation| simulation.inbox.len() > applied + 200);
    }
}

#[test]
fn backlog_of_a_fast_key_is_not_stored_despite_short_pauses() {
    let mut posts = 0;
    let mut simulation = Simulation::new(1, |_: &[Key], _| {
        posts += 1;
        answer(Outcome::Success, if posts % 2000 == 0 { 1000 } else { 2 })
    });
    simulation.step = Duration::from_millis(1);
    simulation.log.extend([0; 20_000]);

    simulation.run_until(Duration::from_mins(2), |simulation| simulation.inbox.len() == 20_000);
    assert_eq!(simulation.stored_events, 0);
}

#[test]
fn first_retry_comes_soon_while_many_events_fail_slowly() {
    const FAILING_KEYS: Key = 1300;
    const BLIPS: [Outcome; 3] = [Outcome::BadGateway, Outcome::Failed, Outcome::Disconnected];
    let mut simulation = Simulation::new(1, |keys: &[Key], earlier_posts| match keys[0] < FAILING_KEYS {
        true => answer(Outcome::Failed, 3000),
        false if earlier_posts == 0 => answer(BLIPS[keys[0] as usize % BLIPS.len()], 1100),
        false => answer(Outcome::Success, 10),
    });
    simulation.step = Duration::from_secs(1);
    simulation.log.extend(0..FAILING_KEYS);
    simulation
        .run_until(Duration::from_mins(10), |simulation| simulation.waiting.len() == FAILING_KEYS as usize);

    simulation.step = Duration::from_millis(250);
    for healthy_key in FAILING_KEYS..FAILING_KEYS + 9 {
        simulation.append_and_await(healthy_key, Duration::from_secs(15));
    }

    simulation.step = Duration::from_secs(3);
    let all_are_retried = |simulation: &Simulation<_>| simulation.posts.values().all(|posts| *posts > 1);
    simulation.run_until(Duration::from_mins(20), all_are_retried);
}

/// Returns the smallest batch limit in a minute during which every `period`th batch fails slowly.
fn smallest_limit(period: usize) -> usize {
    let mut batches = 0;
    let mut simulation = Simulation::new(100, |keys: &[Key], _| {
        batches += usize::from(keys.len() > 1);
        let fails = keys.len() > 1 && batches % period == 0;
        if fails { answer(Outcome::Failed, 1100) } else { answer(Outcome::Success, 100) }
    });
    simulation.step = Duration::from_millis(100);

    let mut smallest = usize::MAX;
    for _ in 0..600 {
        let next_key = simulation.log.len() as Key;
        simulation.log.extend(next_key..next_key + 100);
        let until = simulation.now + simulation.step;
        simulation.run_until(Duration::MAX, |simulation| simulation.now >= until);
        smallest = smallest.min(simulation.delivery.batch_size.limit(simulation.now));
    }
    smallest
}

#[test]
fn only_repeated_slow_failures_suspend_batches() {
    assert!((50..100).contains(&smallest_limit(130)));
    assert_eq!(smallest_limit(2), 1);
}
