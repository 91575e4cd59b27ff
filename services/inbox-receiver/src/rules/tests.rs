//! Runs the rules against a model of Kafka, the database and a handler, with seeded faults.
//!
//! The model asserts the invariants at each request, dead letter and transaction. Unlike the real database, it refuses
//! no offset, so the rules alone must be right. After the faults, every event must be applied or skipped.

use std::time::UNIX_EPOCH;

use events::Place;
use fastrand::Rng;
use messaging::{Received, TopicPartition};
use telemetry::Reason;
use uuid::Uuid;

use super::{retry::History, *};
use crate::event::WaitingRow;

const SEEDS: u64 = 300;
const RECORDS: i64 = 60;
const FAULTY_STEPS: usize = 2_000;
const FAULTS: [Outcome; 9] = [
    Outcome::TooLarge,
    Outcome::Success,
    Outcome::Rejected,
    Outcome::Unreachable,
    Outcome::Overloaded { retry_after: Duration::ZERO },
    Outcome::BadGateway,
    Outcome::Disconnected,
    Outcome::TimedOut,
    Outcome::Failed,
];

/// An event's offset is also its id and its row.
#[derive(Clone, Default)]
struct Database {
    inbox: BTreeSet<i64>,
    waiting: BTreeMap<i64, Row>,
    offset: i64,
}

#[derive(Clone)]
struct Row {
    history: History,
    schedule: Schedule,
    stored_at: Instant,
    holds_key: bool,
}

struct World {
    random: Rng,
    now: Instant,
    has_faults: bool,
    keys: Vec<Option<u8>>,
    partition: Partition,
    database: Database,
    backup: Database,
    delivery: Delivery,
    requests: Vec<Request>,
    /// The events that a check has found open since their last answer.
    checked: BTreeSet<i64>,
    /// The events whose requests this process knows may still commit.
    late: BTreeSet<i64>,
    dead_letters: BTreeSet<i64>,
    failed_alone: BTreeSet<i64>,
    /// The events that were parked without holding their keys.
    overtakable: BTreeSet<i64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let policy = Policy {
            concurrency: random.usize(1..9),
            max_batch: if random.bool() { 1 } else { random.usize(2..12) },
            retry_for: Duration::from_secs(random.u64(0..20)),
            max_delay: Duration::from_secs(10),
            dead_letters_hold_keys: random.bool(),
        };
        let key_count = random.u8(2..20);
        let mut world = Self {
            keys: (0..RECORDS).map(|_| random.u8(0..key_count).checked_sub(1)).collect(),
            random,
            now: Instant::now(),
            has_faults: true,
            partition: TopicPartition { topic: "t".to_owned(), partition: 0 }.into(),
            database: Database::default(),
            backup: Database::default(),
            delivery: Delivery::new(policy),
            requests: Vec::new(),
            checked: BTreeSet::new(),
            late: BTreeSet::new(),
            dead_letters: BTreeSet::new(),
            failed_alone: BTreeSet::new(),
            overtakable: BTreeSet::new(),
        };
        world.reassign();
        world
    }

    fn event(&self, offset: i64) -> Event {
        let key = self.keys[offset as usize].map(|key| [b'a' + key]);
        let place = Place { topic: "t".to_owned(), partition: 0, offset };
        let record = Received::new(place, key.as_ref().map(|key| &key[..]), None, []);
        Event { id: Some(Uuid::from_u128(offset as u128)), ..Event::new(record, UNIX_EPOCH, "id") }
    }

    fn shares_key(&self, one: i64, other: i64) -> bool {
        self.keys[one as usize].is_some() && self.keys[one as usize] == self.keys[other as usize]
    }

    fn unapplied_predecessors(&self, offset: i64) -> impl Iterator<Item = i64> {
        (0..offset).filter(move |earlier| {
            self.shares_key(*earlier, offset) && !self.database.inbox.contains(earlier)
        })
    }

    fn is_held(&self, offset: i64) -> bool {
        self.unapplied_predecessors(offset)
            .any(|earlier| self.database.waiting.get(&earlier).is_some_and(|row| row.holds_key))
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.random.u64(0..60));
        self.delivery.advance_time(self.now);
        match self.random.u8(0..100) {
            0..10 => self.read(),
            10..30 => self.check(),
            30..55 => self.post(),
            55..80 => self.answer(),
            80..85 => self.write_dead_letters(),
            85..95 => self.save(),
            95..98 => self.operate(),
            _ if self.has_faults => self.disturb(),
            _ => {}
        }
    }

    fn read(&mut self) {
        let next = self.delivery.queues.window(&self.partition).unwrap().next_offset;
        for offset in next..RECORDS.min(next + self.random.i64(1..8)) {
            self.delivery.receive(&self.partition, self.event(offset));
        }
    }

    fn check(&mut self) {
        for ticket in self.delivery.take_checks() {
            let offset = ticket.event.first_offset;
            let standing = match ticket.event.row {
                None if self.database.waiting.contains_key(&offset) => Standing::Held,
                _ if self.database.inbox.contains(&offset) => Standing::Applied,
                _ if self.is_held(offset) => Standing::Held,
                _ => Standing::Open,
            };
            self.checked.extend((standing == Standing::Open).then_some(offset));
            self.delivery.checked(ticket, standing, self.now);
        }
    }

    fn post(&mut self) {
        let Some(request) = self.delivery.take_request(self.now, |_| true) else { return };
        assert!((1..=self.delivery.policy.max_batch).contains(&request.tickets.len()));

        let mut posted = Vec::from_iter(self.requests.iter().flat_map(offsets));
        for offset in offsets(&request) {
            assert!(self.checked.remove(&offset), "{offset} is posted without a check");
            for earlier in self.unapplied_predecessors(offset) {
                assert!(self.overtakable.contains(&earlier), "{offset} overtakes {earlier}");
            }
            assert!(posted.iter().all(|other| !self.shares_key(*other, offset)));
            posted.push(offset);
        }

        self.requests.push(request);
        let slots = self.delivery.policy.concurrency;
        assert!(self.requests.len() <= slots);
        let retries = self.requests.iter().filter(|request| request.slot != Slot::Ordinary).count();
        assert!(retries <= (slots - (slots / 4).max(1)).max(1));
    }

    fn answer(&mut self) {
        let Some(index) = self.random.choice(0..self.requests.len()) else { return };
        let request = self.requests.swap_remove(index);

        let fault = self.random.choice(FAULTS).filter(|_| self.has_faults && self.random.bool());
        let is_alone = request.tickets.len() == 1;
        for offset in offsets(&request) {
            // A handler can commit a part of a batch.
            match fault.filter(|_| is_alone || self.random.bool()) {
                None => self.database.inbox.extend([offset]),
                Some(outcome) => {
                    self.late.extend(outcome.may_commit().then_some(offset));
                    self.failed_alone.extend(is_alone.then_some(offset));
                }
            }
        }

        let answer = Answer {
            outcome: fault.unwrap_or(Outcome::Success),
            reason: Reason::plain(""),
            took: Duration::ZERO,
        };
        self.delivery.answered(request, answer, self.now);
    }

    fn write_dead_letters(&mut self) {
        for DeadLetter { ticket, .. } in self.delivery.take_dead_letters() {
            let offset = ticket.event.first_offset;
            assert!(self.checked.remove(&offset), "{offset} becomes a dead letter without a check");
            let ack = (self.random.u8(0..4) > 0).then_some(Ack { partition: 0, offset });
            self.dead_letters.extend(ack.map(|_| offset));
            self.delivery.dead_lettered(&ticket, ack);
        }
    }

    fn save(&mut self) {
        let Changes { offsets, passed, waiting, applied } = self.delivery.take_changes();
        waiting.into_iter().for_each(|one| self.store(one));
        for event in applied {
            assert!(self.database.inbox.contains(&event.first_offset), "{} is deleted", event.first_offset);
            self.database.waiting.remove(&event.first_offset);
        }

        let range = offsets[&self.partition].clone();
        assert_eq!(range.start, std::mem::replace(&mut self.database.offset, range.end));
        assert_eq!(passed, Vec::from_iter(range.map(|offset| Uuid::from_u128(offset as u128))));
        for offset in 0..self.database.offset {
            let Database { inbox, waiting, .. } = &self.database;
            assert!(inbox.contains(&offset) || waiting.contains_key(&offset), "{offset} is lost");
        }
        self.load();
    }

    fn store(&mut self, Waiting { event, history, schedule, holds_key }: Waiting) {
        let offset = event.first_offset;
        assert!(
            history.attempts == 0 || self.failed_alone.contains(&offset),
            "{offset} is blamed for its batch"
        );
        if let Schedule::Parked { .. } = schedule {
            assert!(
                self.dead_letters.contains(&offset) || history.is_unproved,
                "{offset} has no dead letter"
            );
        }
        if !holds_key {
            assert!(
                !self.delivery.policy.dead_letters_hold_keys && matches!(schedule, Schedule::Parked { .. })
            );
            assert!(!self.late.contains(&offset), "{offset} may still commit, but does not hold its key");
            self.overtakable.insert(offset);
        }

        // An insert keeps an existing row, and an update brings no skipped row back.
        if self.database.waiting.contains_key(&offset) == event.row.is_some() {
            let history = History { failure: None, ..history };
            self.database.waiting.insert(offset, Row { history, schedule, stored_at: self.now, holds_key });
        }
    }

    fn load(&mut self) {
        let mut loaded = self.delivery.queues.loaded_rows();
        for (&offset, row) in &self.database.waiting {
            let priority = match row.schedule {
                _ if loaded.contains(&offset) => continue,
                _ if self.database.inbox.contains(&offset) => Priority::Ordinary,
                Schedule::After { delay, priority } if row.stored_at + delay <= self.now => priority,
                Schedule::AfterPredecessors if !self.is_held(offset) => Priority::Ordinary,
                _ => continue,
            };

            let successors = self.database.waiting.range(offset + 1..).filter(|(later, successor)| {
                row.history.attempts + successor.history.attempts == 0
                    && self.shares_key(offset, **later)
                    && !loaded.contains(later)
            });
            let rows =
                Vec::from_iter([offset].into_iter().chain(successors.map(|(later, _)| *later).take(3)));
            let events = rows
                .iter()
                .map(|&id| Arc::new(Event { row: Some(WaitingRow { id, revision: 0 }), ..self.event(id) }));
            let run = Run {
                partition: self.partition.clone(),
                share: Share::Overdue(priority),
                due_at: UNIX_EPOCH + Duration::from_secs(offset.unsigned_abs() % 7),
                history: row.history.clone(),
                events: events.collect(),
            };
            self.delivery.load(run);
            loaded.extend(rows);
        }
    }

    /// Retries or skips a parked event.
    fn operate(&mut self) {
        let is_parked = |row: &Row| matches!(row.schedule, Schedule::Parked { .. });
        let Some((&offset, row)) = self.database.waiting.iter_mut().find(|(_, row)| is_parked(row)) else {
            return;
        };
        row.schedule = Schedule::After { delay: Duration::ZERO, priority: Priority::Requested };
        row.holds_key = true;
        if self.random.u8(0..4) == 0 {
            self.database.waiting.remove(&offset);
            self.database.inbox.insert(offset);
        }
    }

    fn disturb(&mut self) {
        match self.random.u8(0..12) {
            10..12 => self.starve(),
            0..4 => self.database.inbox.extend(self.late.pop_first()),
            4..6 => self.reassign(),
            6..8 => self.backup = self.database.clone(),
            8 => self.restart(),
            _ => {
                self.database = self.backup.clone();
                self.restart();
            }
        }
    }

    /// The records are too few to fill the window.
    fn starve(&mut self) {
        self.delivery.starvation.set_has_unread_records(true);
        self.delivery.starvation.observe(true, self.now);
        self.now += Duration::from_secs(3);
        self.delivery.starvation.observe(false, self.now);
    }

    fn reassign(&mut self) {
        self.delivery.revoke(&self.partition);
        self.delivery.assign(self.partition.clone(), self.database.offset);
    }

    fn restart(&mut self) {
        self.requests.clear();
        self.late.clear();
        self.delivery = Delivery::new(self.delivery.policy);
        self.reassign();
    }

    fn is_drained(&self) -> bool {
        self.database.offset == RECORDS && self.database.waiting.is_empty() && self.delivery.queues.is_empty()
    }
}

fn offsets(request: &Request) -> impl Iterator<Item = i64> {
    request.tickets.iter().map(|ticket| ticket.event.first_offset)
}

#[test]
fn invariants_hold_under_faults_and_every_key_heals() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..FAULTY_STEPS).for_each(|_| world.step());

        world.has_faults = false;
        let has_healed = (0..20_000).any(|_| {
            world.step();
            world.is_drained()
        });
        assert!(has_healed);
        assert_eq!(world.database.inbox.len(), RECORDS as usize);
    }
}

#[test]
fn healthy_stream_stores_no_event() {
    for seed in 0..SEEDS / 10 {
        let mut world = World { has_faults: false, ..World::new(seed) };
        while !world.is_drained() {
            world.step();
            assert!(world.database.waiting.is_empty(), "seed {seed}");
        }
    }
}

/// Returns the time of each attempt of an event that always has `outcome`, until it becomes a dead letter.
fn attempts(outcome: Outcome) -> impl Iterator<Item = Duration> {
    let policy = Policy {
        concurrency: 16,
        max_batch: 1,
        retry_for: Duration::from_hours(24),
        max_delay: Duration::from_mins(5),
        dead_letters_hold_keys: true,
    };
    let mut history = History::default();
    std::iter::successors(Some(Duration::ZERO), move |time| {
        match history.record(
            Answer { outcome, reason: Reason::plain(""), took: Duration::ZERO },
            false,
            &policy,
        ) {
            Verdict::RetryAfter(delay) | Verdict::Store(Schedule::After { delay, .. }) => {
                assert!(delay <= policy.max_delay);
                Some(*time + delay)
            }
            _ => None,
        }
    })
}

#[test]
fn retries_grow_rare_and_only_the_events_own_failures_use_up_its_time() {
    assert_eq!(attempts(Outcome::Failed).last(), Some(Duration::from_hours(24)));
    assert_eq!(attempts(Outcome::Disconnected).take_while(|time| *time < Duration::from_mins(4)).count(), 6);
    assert!(attempts(Outcome::BadGateway).any(|time| time > Duration::from_hours(48)));
}

#[test]
fn one_refused_key_does_not_prolong_an_outage() {
    let mut handler = HandlerState::default();
    let start = Instant::now();
    handler.record(Outcome::Unreachable, 1, true, start);
    assert!(handler.is_down());

    for now in (0..60).map(|seconds| start + Duration::from_secs(seconds)) {
        handler.start_request(now);
        handler.record(Outcome::Overloaded { retry_after: Duration::from_mins(1) }, 1, true, now);
        handler.expire(now);
    }
    assert!(!handler.is_down());
}
