//! Delivers one event: check the inbox, post, and check the inbox again, until the event is there or is a dead letter.

use std::{
    collections::BTreeMap,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use events::{Envelope, Place};
use inbox::{
    Accepted, Blocker,
    internal::{ID_IN_REASON, NO_ID_IN_REASON},
};
use messaging::{
    DeadLetters, Step,
    internal::{KeyedHandler, Restart, Verbatim, backoff, count_retry},
};
use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram},
};
use runtime::Health;
use sea_orm::DatabaseConnection;
use telemetry::{catalogue, metrics, spans};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    endpoint::{Answer, Endpoint},
    ledger::{Event, Ledger},
    request,
    retry::{History, Start, TimeLeft, Verdict},
    settings::Settings,
    stuck::{self, Stuck, StuckKeys},
};

static EVENTS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_EVENTS));
static REQUESTS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::CONSUMER_BATCH));

/// How long an id may take to appear after a 2xx. Some frameworks commit after they have responded.
const PROOF_WAIT: Duration = Duration::from_secs(2);
const MAX_UNPROVED_REQUESTS: u32 = 2;
/// A failed request keeps its slot for this long, so that thousands of keys do not flood a failing application.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);
/// While delivery is paused, one event is tried at this interval. A success ends the pause.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// This is twice the consumer's window. The entries of a revoked partition stay until it is assigned again.
const MAX_INTERRUPTED: usize = 10_000;

pub(crate) struct Receiver {
    settings: &'static Settings,
    endpoint: Endpoint,
    pub(crate) ledger: Ledger,
    pub(crate) requests: Semaphore,
    history: Mutex<History>,
    interrupted: Mutex<BTreeMap<Place, Failures>>,
    stuck: StuckKeys,
    health: Health,
    probe: tokio::sync::Mutex<()>,
    dead_letters: tokio::sync::Mutex<DeadLetters>,
}

impl Receiver {
    pub(crate) fn new(
        settings: &'static Settings,
        endpoint: Endpoint,
        db: DatabaseConnection,
        health: Health,
    ) -> Self {
        Self {
            settings,
            endpoint,
            ledger: Ledger::new(db, &settings.consumer, health.clone()),
            requests: Semaphore::new(settings.handler.concurrency.get().into()),
            history: Mutex::default(),
            interrupted: Mutex::default(),
            stuck: StuckKeys::new(&settings.consumer, health.clone()),
            health,
            probe: ().into(),
            dead_letters: DeadLetters::new(&settings.kafka, &settings.consumer).into(),
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn interrupted(&self) -> MutexGuard<'_, BTreeMap<Place, Failures>> {
        self.interrupted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group(&self) -> KeyValue {
        KeyValue::new("group", self.settings.consumer.as_str())
    }
}

impl KeyedHandler for Receiver {
    /// The id in the inbox, or `None` for a dead letter.
    type Proof = Option<Uuid>;

    fn start_round(&self) {
        self.ledger.forget_incarnation();
    }

    async fn handle(&self, record: &Verbatim, stop: &CancellationToken) -> Result<Self::Proof, Restart> {
        let envelope = inbox::envelope_by_event_id(
            &self.settings.id_header,
            |name| record.header(name),
            record.aggregate(),
        );
        // Postgres cannot store every key as text.
        let hashed = || inbox::event_uuid(&record.key.escape_ascii().to_string()).to_string();
        let event = Event {
            id: envelope.as_ref().ok().map(|envelope| envelope.event_id.0),
            key: (!record.omissions.has_null_key)
                .then(|| record.aggregate().map_or_else(hashed, str::to_owned)),
            first_place: record.first_place(),
        };
        let envelope = envelope.map_err(|error| error.to_string());
        let no_failures = Failures { event_id: event.id, ..Failures::default() };
        // A recreated topic has other events at the same places.
        let earlier = self.interrupted().remove(&record.place()).filter(|known| known.event_id == event.id);
        let failures = earlier.unwrap_or(no_failures);
        let mut delivery = Delivery { receiver: self, record, stop, envelope, event, failures, stuck: None };
        let result = delivery.run().await;
        if result.is_err() && delivery.failures != no_failures {
            let mut interrupted = self.interrupted();
            if interrupted.len() == MAX_INTERRUPTED {
                interrupted.pop_first();
            }
            interrupted.insert(record.place(), delivery.failures);
        }
        result
    }

    async fn store(&self, steps: &[Step], proofs: Vec<Self::Proof>) -> Result<(), Restart> {
        // Another replica may have finished an interrupted event. A replay of that event must be posted again.
        self.interrupted().retain(|place, _| !steps.iter().any(|step| has_passed(step, place)));
        self.ledger.store(steps, proofs.into_iter().flatten().collect()).await
    }

    fn report(&self, error: Option<String>) {
        match error {
            Some(error) => self
                .health
                .not_ready("group", format!("{error}; check the ACLs and the group's other members")),
            None => self.health.ready("group"),
        }
    }
}

fn has_passed(step: &Step, place: &Place) -> bool {
    step.partition == place.partition && step.to > place.offset && step.topic == place.topic
}

/// Thousands of these wait at once, so their rare and large steps are boxed.
struct Delivery<'a> {
    receiver: &'a Receiver,
    record: &'a Verbatim,
    stop: &'a CancellationToken,
    /// The error explains why the record has no id.
    envelope: Result<Envelope, String>,
    event: Event,
    failures: Failures,
    stuck: Option<Stuck<'a>>,
}

/// The results of an event's earlier requests. They outlast a round, or each round would post the event again.
#[derive(Clone, Copy, Default, PartialEq)]
struct Failures {
    event_id: Option<Uuid>,
    /// Whether an earlier request may still commit.
    may_commit: bool,
    unproved_requests: u32,
    time_left: TimeLeft,
}

enum Standing {
    Open,
    Applied,
    /// An earlier dead letter holds the key. The text is the reason for this event's dead letter.
    Held(String),
}

struct Attempt {
    answer: Answer,
    start: Start,
    took: Duration,
}

impl Delivery<'_> {
    async fn run(&mut self) -> Result<Option<Uuid>, Restart> {
        let receiver = self.receiver;
        let retry_for = Duration::from_millis(receiver.settings.handler.retry_for_ms);
        let mut delays = backoff();
        let mut delay = Duration::ZERO;
        loop {
            match self.standing().await? {
                Standing::Open => {}
                Standing::Applied => {
                    return Ok(self.count(if delay.is_zero() { "skipped" } else { "inserted" }));
                }
                Standing::Held(reason) => {
                    self.count("held");
                    return Box::pin(self.dead_letter(reason, true)).await;
                }
            }
            if self.failures.unproved_requests == MAX_UNPROVED_REQUESTS {
                self.stuck =
                    Some(receiver.stuck.add(stuck::NO_PROOF, self.record, "the event was posted twice"));
                self.unless_stopped(sleep(PROOF_WAIT)).await?;
                continue;
            }
            let Attempt { answer, start, took } = self.attempt().await?;
            let took = took + delay;
            delay = delays.next().unwrap_or_default();
            let dead_reason = match answer {
                Answer::Success => {
                    self.failures.may_commit = true;
                    if self.await_proof().await? {
                        receiver.history().succeeded(start);
                        return Ok(self.count("inserted"));
                    }
                    self.failures.unproved_requests += 1;
                    if self.failures.unproved_requests == MAX_UNPROVED_REQUESTS {
                        continue;
                    }
                    self.follow(
                        Verdict::Retry,
                        stuck::NO_PROOF,
                        "the id is not in the inbox after a 2xx".to_owned(),
                    )
                }
                Answer::Rejected(why) => {
                    let verdict = receiver.history().rejected();
                    self.follow(verdict, stuck::REJECTIONS, why)
                }
                Answer::Unavailable { why, retry_after } => {
                    receiver.history().unavailable(&mut self.failures.time_left);
                    delay = delay.max(retry_after);
                    self.follow(Verdict::RetryWithAlert, stuck::UNAVAILABLE, why)
                }
                Answer::Failed { why, may_commit } => {
                    self.failures.may_commit |= may_commit;
                    let verdict =
                        receiver.history().failed(start, took, &mut self.failures.time_left, retry_for);
                    self.follow(verdict, stuck::FAILING, why)
                }
            };
            let Some(reason) = dead_reason else {
                self.unless_stopped(sleep(delay)).await?;
                continue;
            };
            // A failed request may have committed all the same.
            if let Standing::Open = self.standing().await? {
                // If the event can still commit, its key's later events must not overtake it.
                let holds_key = receiver.settings.dead_letters_hold_keys || self.failures.may_commit;
                return Box::pin(self.dead_letter(reason, holds_key)).await;
            }
        }
    }

    async fn standing(&self) -> Result<Standing, Restart> {
        let state = self.receiver.ledger.look_up(&self.event).await?;
        if state.is_applied {
            if state.first_dead_letter.is_some() {
                Box::pin(self.receiver.ledger.release(&self.event)).await?;
            }
            return Ok(Standing::Applied);
        }
        let earlier = state.first_dead_letter.filter(|offset| *offset < self.event.first_place.offset);
        let blocker =
            earlier.map(|offset| Blocker { place: Place { offset, ..self.record.place() }, outbox_id: None });
        Ok(blocker
            .and_then(|blocker| Accepted::Waits(blocker).blocked_reason())
            .map_or(Standing::Open, Standing::Held))
    }

    async fn attempt(&mut self) -> Result<Attempt, Restart> {
        let receiver = self.receiver;
        let _slot = self.unless_stopped(receiver.requests.acquire()).await?;
        if receiver.history().is_paused() {
            self.stuck = Some(receiver.stuck.add(stuck::REJECTIONS, self.record, "see the dead letters"));
            Box::pin(self.unless_stopped(async {
                let _turn = receiver.probe.lock().await;
                if receiver.history().is_paused() {
                    sleep(PROBE_INTERVAL).await;
                }
            }))
            .await?;
        }
        if !receiver.ledger.is_fresh() {
            receiver.ledger.look_up(&self.event).await?;
        }
        let start = receiver.history().start();
        let started = Instant::now();
        let answer = match &self.envelope {
            Ok(envelope) => Box::pin(self.post(envelope.clone())).await,
            Err(why) => Answer::Rejected(why.clone()),
        };
        let took = started.elapsed();
        REQUESTS.record(took.as_secs_f64(), &[receiver.group()]);
        if matches!(answer, Answer::Unavailable { .. } | Answer::Failed { .. }) {
            sleep(FAILURE_PAUSE).await;
        }
        Ok(Attempt { answer, start, took })
    }

    async fn post(&self, mut envelope: Envelope) -> Answer {
        let record = self.record;
        let span = spans::enabled().then(|| {
            messaging::internal::start_span(&self.receiver.settings.consumer, &mut envelope, &record.place())
        });
        let answer =
            self.receiver.endpoint.post(request::headers(record, &envelope), record.payload.clone()).await;
        if let Some(span) = span.filter(|_| !matches!(answer, Answer::Success)) {
            spans::failed(&span, "handler");
        }
        answer
    }

    /// Returns whether the id appears in the inbox in time.
    async fn await_proof(&self) -> Result<bool, Restart> {
        let answered = Instant::now();
        while !matches!(self.standing().await?, Standing::Applied) {
            if answered.elapsed() > PROOF_WAIT {
                return Ok(false);
            }
            self.unless_stopped(sleep(answered.elapsed().min(PROOF_WAIT))).await?;
        }
        Ok(true)
    }

    /// Reports a failure. Returns `why` if the event must become a dead letter.
    fn follow(&mut self, verdict: Verdict, reason: stuck::Reason, why: String) -> Option<String> {
        match verdict {
            Verdict::DeadLetter => return Some(why),
            Verdict::Retry => {
                let event_id = self.event.id.map(tracing::field::display);
                let key = &self.event.key;
                tracing::warn!(place = %self.record.place(), event_id, key, why, "failed to deliver an event; retrying")
            }
            Verdict::RetryWithAlert => self.stuck = Some(self.receiver.stuck.add(reason, self.record, &why)),
        }
        count_retry(&self.receiver.settings.consumer, reason.label);
        None
    }

    /// The dead letter comes first. In the other order, a crash could leave a held key with nothing to redrive.
    async fn dead_letter(&mut self, reason: String, holds_key: bool) -> Result<Option<Uuid>, Restart> {
        let receiver = self.receiver;
        // A discard stores the event's id, and `brewctl` does not know `id_header`.
        let id = self.event.id.map_or(NO_ID_IN_REASON.to_owned(), |id| format!("{ID_IN_REASON}{id}"));
        let mut letters = vec![(self.record, reason + &id)];
        for delay in backoff() {
            let written =
                self.unless_stopped(receiver.dead_letters.lock()).await?.write_verbatim(&mut letters).await;
            let Err(error) = written else { break };
            self.stuck = Some(receiver.stuck.add(stuck::DEAD_LETTER, self.record, &error.to_string()));
            self.unless_stopped(sleep(delay)).await?;
        }
        if holds_key {
            receiver.ledger.hold(&self.event).await?;
        }
        Ok(None)
    }

    fn count(&self, outcome: &'static str) -> Option<Uuid> {
        EVENTS.add(1, &[self.receiver.group(), KeyValue::new("outcome", outcome)]);
        self.event.id
    }

    async fn unless_stopped<T>(&self, wait: impl Future<Output = T>) -> Result<T, Restart> {
        let result = self.stop.run_until_cancelled(wait).await;
        result.filter(|_| !self.stop.is_cancelled()).ok_or_else(Restart::default)
    }
}
