//! Drives the rules as a member does, on one simulated partition. Every step checks order and offsets.

use std::collections::HashMap;

use events::header;
use fastrand::Rng;

use super::{evidence::RELEASE_INTERVAL, *};
use crate::Header;

const SECOND: Duration = Duration::from_secs(1);
const BATCH: usize = 20;
const TOPIC: &str = "orders";

struct Event {
    record: Received,
    event_type: &'static str,
    /// The handler fails until this time since the start.
    fails_until: Duration,
}

struct DeadLetter {
    offset: i64,
    at: Duration,
}

struct Member {
    waiting: Waiting,
    evidence: Arc<Evidence>,
    start: Instant,
    now: Instant,
    attempt_time: Duration,
    /// The culprit of the failures of each key. The default is the event.
    culprits: HashMap<&'static str, Culprit>,
    retry_time: Duration,
    log: Vec<Event>,
    position: usize,
    committed: i64,
    applied: BTreeSet<i64>,
    dead_letters: Vec<DeadLetter>,
    /// The offsets of each key that are neither applied nor dead letters.
    unsettled_by_key: HashMap<KeyHash, BTreeSet<i64>>,
    unsettled: BTreeSet<i64>,
}

impl Member {
    fn new() -> Self {
        let evidence = Arc::default();
        let start = Instant::now();
        Self {
            waiting: Waiting::new(&evidence),
            evidence,
            start,
            now: start,
            attempt_time: Duration::from_millis(1),
            culprits: HashMap::new(),
            retry_time: Duration::ZERO,
            log: Vec::new(),
            position: 0,
            committed: 0,
            applied: BTreeSet::new(),
            dead_letters: Vec::new(),
            unsettled_by_key: HashMap::new(),
            unsettled: BTreeSet::new(),
        }
    }

    fn elapsed(&self) -> Duration {
        self.now - self.start
    }

    fn send(&mut self, key: impl ToString, event_type: &'static str, fails_until: Duration) -> i64 {
        let offset = self.log.len() as i64;
        let key = key.to_string().into_bytes();
        let record = Received { topic: TOPIC.to_owned(), offset, key, ..Received::default() };

        self.unsettled_by_key.entry(key_of(&record)).or_default().insert(offset);
        self.unsettled.insert(offset);
        self.log.push(Event { record, event_type, fails_until });
        offset
    }

    /// The copy is exempt from the check of order, because it belongs at its original's position.
    fn redrive(&mut self, original: i64, fails_until: Duration) -> i64 {
        let Event { record, event_type, .. } = &self.log[original as usize];
        let offset = self.log.len() as i64;
        let mut copy = record.clone();
        copy.offset = offset;
        copy.headers.push(Header::new(header::REDRIVEN_FROM, Some(record.place().to_string().as_bytes())));

        self.unsettled.insert(offset);
        self.log.push(Event { record: copy, event_type, fails_until });
        offset
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            let began = self.now;
            if let Some(records) = self.waiting.begin_retry(BATCH, began) {
                self.apply(&records);
                self.waiting.end_retry(began, self.now);
                self.retry_time += self.now - began;
            } else if self.position < self.log.len() && !self.waiting.is_full() {
                let unread = self.log[self.position..].iter().take(BATCH);
                let records = Vec::from_iter(unread.map(|event| event.record.clone()));
                self.position += records.len();
                self.apply(&records);
            } else {
                self.now = self.waiting.next_due().map_or(end, |due| due.clamp(self.now, end));
                self.waiting.note_idle();
            }
        }
    }

    fn apply(&mut self, records: &[Received]) {
        for record in records {
            if !self.waiting.hold_back(record, self.now) {
                self.attempt(record);
            }
        }

        self.committed = self.waiting.finish_batch(records).get(TOPIC, 0);
        assert!(self.unsettled.first().is_none_or(|first| self.committed <= *first), "an offset was passed");
        assert!(self.waiting.places.len() < MAX_RECORDS + BATCH);
    }

    fn attempt(&mut self, record: &Received) {
        let Event { event_type, fails_until, .. } = self.log[record.offset as usize];
        let is_duplicate = self.applied.contains(&record.offset);
        let fails = !is_duplicate && self.elapsed() < fails_until;
        let culprit = *self.culprits.get(str::from_utf8(&record.key).unwrap()).unwrap_or(&Culprit::Event);
        let began = self.now;
        self.now += self.attempt_time;

        if !fails {
            self.settle(record);
            if self.applied.insert(record.offset) {
                self.evidence.record_successes([event_type].into_iter(), began);
            }
            self.waiting.record_commit([record].into_iter());
        } else if self.waiting.record_failure(record, event_type.to_owned(), culprit, self.now)
            == Verdict::DeadLetter
        {
            self.settle(record);
            self.dead_letters.push(DeadLetter { offset: record.offset, at: self.elapsed() });
            self.waiting.record_dead_letter(record);
        }
    }

    fn settle(&mut self, record: &Received) {
        self.unsettled.remove(&record.offset);
        let of_key = self.unsettled_by_key.entry(key_of(record)).or_default();
        if of_key.remove(&record.offset) {
            assert!(of_key.first().is_none_or(|next| record.offset < *next), "a record was overtaken");
        }
    }

    fn restart(&mut self) {
        self.waiting = Waiting::new(&self.evidence);
        self.position = self.committed as usize;
    }

    /// Sends one healthy event each second.
    fn run_beside(&mut self, event_type: &'static str, seconds: u32) {
        for _ in 0..seconds {
            self.send(format!("healthy {}", self.log.len()), event_type, Duration::ZERO);
            self.run_for(SECOND);
        }
    }

    fn assert_finished(&self) {
        assert_eq!(self.unsettled.first(), None);
        assert_eq!(self.committed, self.log.len() as i64);
        assert!(self.waiting.is_empty());
        assert_eq!(self.waiting.bytes, 0);
        assert_eq!(self.evidence.stuck_keys(), 0);
    }
}

#[test]
fn random_failures_and_restarts_keep_order_and_offsets() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let mut member = Member::new();
        let failure_rate = random.f32();

        for _ in 0..random.u32(1..100) {
            let key = [String::new(), random.u8(0..8).to_string()][random.usize(0..2)].clone();
            let event_type = ["created", "cancelled"][random.usize(0..2)];
            let healed_at =
                [member.elapsed() + random.u32(0..90) * SECOND, Duration::MAX][random.usize(0..2)];
            member.send(
                key,
                event_type,
                if random.f32() < failure_rate { healed_at } else { Duration::ZERO },
            );

            member.run_for(random.u32(0..5) * SECOND);
            if random.u8(0..20) == 0 {
                member.restart();
            }
        }

        member.run_for(member.log.len() as u32 * (MAX_WAIT + RELEASE_INTERVAL));
        println!("seed {seed}");
        member.assert_finished();
    }
}

#[test]
fn random_short_faults_make_no_dead_letter_and_delay_no_other_key() {
    for seed in 0..50 {
        let mut random = Rng::with_seed(seed);
        let mut member = Member::new();

        for _ in 0..100 {
            let healed_at = member.elapsed() + random.u32(0..30) * SECOND;
            member.send(random.u8(0..20), "created", healed_at);
            member.run_beside("created", 1);
            assert!(member.applied.contains(&(member.log.len() as i64 - 1)), "seed {seed}");
        }

        member.run_for(MAX_WAIT);
        assert_eq!(member.dead_letters.len(), 0, "seed {seed}");
        member.assert_finished();
    }
}

#[test]
fn bad_events_become_dead_letters_after_thirty_seconds_if_their_type_succeeds() {
    let mut member = Member::new();
    for key in 0..30 {
        member.send(key, "created", Duration::MAX);
    }

    member.run_beside("created", 29);
    assert_eq!(member.dead_letters.len(), 0);
    assert_eq!(member.applied.len(), 29);
    assert_eq!(member.committed, 0);

    member.run_beside("created", 7);
    assert_eq!(member.dead_letters.len(), 30);
    member.assert_finished();
}

#[test]
fn outage_of_a_type_yields_one_dead_letter_a_minute_after_five_minutes() {
    let mut member = Member::new();
    for key in 0..100 {
        member.send(key, "confirmed", 600 * SECOND);
    }

    member.run_beside("created", 599);
    assert_eq!(Vec::from_iter(member.dead_letters.iter().map(|letter| letter.offset)), [0, 1, 2, 3, 4]);
    assert!(member.dead_letters[0].at >= MAX_WAIT);
    assert!(member.dead_letters.windows(2).all(|pair| pair[1].at - pair[0].at >= RELEASE_INTERVAL));
    assert_eq!(member.evidence.stuck_keys(), 95);

    member.run_beside("confirmed", 10);
    assert_eq!(member.dead_letters.len(), 5);
    member.assert_finished();
}

#[test]
fn success_during_an_attempt_does_not_make_it_the_last() {
    let mut member = Member::new();
    member.send("a", "created", Duration::MAX);
    member.run_for(2 * MIN_WAIT);

    let now = member.now + MAX_RETRY_DELAY;
    let retry = member.waiting.begin_retry(BATCH, now).unwrap();
    member.evidence.record_successes(["created"].into_iter(), now);

    let verdict = member.waiting.record_failure(&retry[0], "created".to_owned(), Culprit::Event, now);
    assert!(matches!(verdict, Verdict::Wait { .. }));
}

#[test]
fn lock_makes_no_dead_letter_and_does_not_count_towards_one() {
    let mut member = Member::new();
    member.culprits.insert("a", Culprit::Lock);
    member.send("a", "created", Duration::MAX);
    member.run_beside("created", 600);
    assert!(member.evidence.has_blocking_lock(member.now));

    member.culprits.clear();
    member.run_beside("created", 25);
    assert!(member.dead_letters.is_empty() && !member.evidence.has_blocking_lock(member.now));

    member.run_beside("created", 20);
    assert_eq!(member.dead_letters.len(), 1);
}

#[test]
fn five_minute_rule_ignores_an_older_event_that_waits_for_the_database() {
    let mut member = Member::new();
    member.culprits.insert("a", Culprit::Database);
    member.send("a", "created", Duration::MAX);
    member.run_for(SECOND);
    let bad = member.send("b", "created", Duration::MAX);

    member.run_for(3 * MAX_WAIT);
    assert_eq!(Vec::from_iter(member.dead_letters.iter().map(|letter| letter.offset)), [bad]);
}

#[test]
fn stream_of_new_failures_does_not_starve_an_older_event() {
    let mut member = Member::new();
    member.attempt_time = Duration::from_millis(100);
    let older = member.send("a", "created", 10 * SECOND);
    member.run_for(5 * SECOND);

    for key in 0..60 {
        member.send(key, "created", Duration::MAX);
        member.run_for(SECOND / 3);
    }
    assert!(member.applied.contains(&older));
}

#[test]
fn brief_conflict_does_not_queue_behind_a_stream_of_lasting_failures() {
    let mut member = Member::new();
    member.attempt_time = Duration::from_millis(100);
    let mut keys = 0..;
    let mut fail_for = |member: &mut Member, seconds: usize| {
        for key in keys.by_ref().take(2 * seconds) {
            member.send(key, "created", Duration::MAX);
            member.run_for(SECOND / 2);
        }
    };
    fail_for(&mut member, 60);

    let brief = member.send("a", "created", member.elapsed() + SECOND / 2);
    fail_for(&mut member, 3);
    assert!(member.applied.contains(&brief));
}

#[test]
fn busy_bad_key_does_not_fill_the_memory() {
    let mut member = Member::new();
    for _ in 0..300 {
        for _ in 0..100 {
            member.send("bad", "created", Duration::MAX);
        }
        member.run_beside("created", 1);
        assert!(!member.waiting.is_full());
    }

    member.run_for(2 * MIN_WAIT);
    assert_eq!(member.applied.len(), 300);
    member.assert_finished();
}

#[test]
fn redriven_copy_passes_its_successors_and_never_waits() {
    let mut member = Member::new();
    let first = member.send("a", "created", Duration::MAX);
    member.run_beside("created", 40);
    member.send("a", "cancelled", Duration::MAX);

    let failing_copy = member.redrive(first, Duration::MAX);
    let healed_copy = member.redrive(first, Duration::ZERO);
    member.run_for(SECOND);

    assert_eq!(Vec::from_iter(member.dead_letters.iter().map(|letter| letter.offset)), [first, failing_copy]);
    assert!(member.applied.contains(&healed_copy));
}

#[test]
fn reading_pauses_at_the_limits_and_resumes_after_the_fix() {
    let mut member = Member::new();
    for _ in 0..MAX_RECORDS + 100 {
        member.send("a", "created", 60 * SECOND);
    }
    member.run_for(50 * SECOND);
    assert_eq!(member.position, MAX_RECORDS);

    member.run_for(50 * SECOND);
    assert_eq!(member.dead_letters.len(), 0);
    member.assert_finished();

    let large = member.send("a", "created", Duration::MAX);
    member.log[large as usize].record.payload = vec![0; MAX_BYTES];
    member.run_for(SECOND);
    assert!(member.waiting.is_full());
}

#[test]
fn retries_take_half_of_the_time_while_new_records_are_ready() {
    for attempt_ms in [5, 1000] {
        let mut member = Member::new();
        member.attempt_time = Duration::from_millis(attempt_ms);
        for key in 0..2000 {
            member.send(key, "created", Duration::MAX);
        }
        member.run_for(2000 * member.attempt_time);
        assert!(member.position < member.log.len());

        assert!(member.retry_time <= member.elapsed() / 2 + member.attempt_time + RETRY_BURST);
        assert!(member.retry_time > Duration::ZERO);
    }
}
