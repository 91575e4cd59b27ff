//! Reports the receiver's state in the metrics, the readiness check and the log.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use messaging::{consumer::ManualMember, processing::count_retry};
use opentelemetry::KeyValue;
use runtime::Health;
use telemetry::{Repeats, catalogue, metrics};
use tokio::sync::watch;

use crate::{
    monitor::Sample,
    partitions::Partitions,
    rules::{Changes, Delivery, Tally, retry::UNPROVED},
    settings::Settings,
    store,
};

const INTERVAL: Duration = Duration::from_millis(250);
/// The receiver is not ready if a save, or the start of a partition, takes this long.
const STALL: Duration = Duration::from_secs(15);
/// A job that fails every time must not look healthy between the attempts.
const CALM: Duration = Duration::from_secs(3);
const MANY_REJECTIONS: usize = 20;
const MANY_FAILURES: usize = 3;

/// A value of the label `reason` of `brew_consumer_stuck_keys`.
pub(crate) struct Reason {
    label: &'static str,
    pub(crate) advice: &'static str,
}

impl Reason {
    /// The advice, with the consumer's name in its command.
    pub(crate) fn advice_for(&self, consumer: &str) -> String {
        self.advice.replace("--of NAME", &format!("--of {consumer}"))
    }
}

const UNAVAILABLE: Reason = Reason { label: "unavailable", advice: "the handler is down or overloaded" };
const FAILING: Reason = Reason {
    label: "failing",
    advice: "an event keeps failing, and no other succeeds; check the handler and --url",
};
const REJECTIONS: Reason = Reason {
    label: "rejections",
    advice: "twenty events in a row were rejected; check the handler and id_header",
};
pub(crate) const NO_PROOF: Reason = Reason {
    label: "no_proof",
    advice: "the handler answered 2xx, but the id is not in the inbox; it must commit inbox_accept with this \
        consumer's name and ce-id, in this database and schema; if the receiver has the wrong name or inbox, \
        correct that and undo nothing; otherwise stop every receiver, and then fix the handler; each stuck event \
        was posted at least twice, so undo all its effects if its id is still not in the inbox; \
        then start the receivers, and run `brewctl inbox redrive --all --of NAME`",
};
const DEAD_LETTER: Reason =
    Reason { label: "dead_letter", advice: "a dead letter cannot be written; check its topic and the ACLs" };
const FULL: Reason = Reason {
    label: "full",
    advice: "reading is paused, because a partition has too many waiting events; see `brewctl inbox status`",
};
pub(crate) const OTHER_DATABASE: Reason = Reason {
    label: "other_database",
    advice: "the group's offsets are ahead of this database: a member uses another database and gets some of the \
        events, or cannot reach Kafka to rewind after a restore; follow KeysAreStuck in the runbook",
};

pub(crate) struct Reporter {
    settings: &'static Settings,
    health: Health,
    sample: watch::Receiver<Sample>,
    next_update: Instant,
    saved_at: Option<Instant>,
    failed_at: Option<Instant>,
    errors: Repeats,
    logged: BTreeSet<&'static str>,
}

impl Reporter {
    pub(crate) fn new(settings: &'static Settings, health: Health, sample: watch::Receiver<Sample>) -> Self {
        health.not_ready("inbox", "not checked yet");
        Self {
            settings,
            health,
            sample,
            next_update: Instant::now(),
            saved_at: None,
            failed_at: None,
            errors: Repeats::default(),
            logged: BTreeSet::new(),
        }
    }

    pub(crate) fn saved(&mut self, now: Instant) {
        self.saved_at = Some(now);
    }

    pub(crate) fn database_failed(&mut self, error: &store::Error) {
        self.saved_at = None;
        self.failed_at = Some(Instant::now());
        count_retry(&self.settings.consumer, "database");

        let error = database::reason(error).to_string();
        if let Some(times) = self.errors.count(&error) {
            tracing::warn!(error, times, "failed to use the inbox; retrying from its stored offsets");
        }
    }

    /// An operator may have to undo the effects of each of these requests.
    pub(crate) fn log_unproved(&self, changes: &Changes) {
        for waiting in changes.waiting.iter().filter(|waiting| waiting.history.lacks_proof()) {
            let event = &waiting.event;
            let event_id = event.id.map(tracing::field::display);
            tracing::warn!(place = %event.record.place(), event_id, key = event.key, "{UNPROVED}");
            count_retry(&self.settings.consumer, NO_PROOF.label);
        }
    }

    pub(crate) fn update(
        &mut self,
        now: Instant,
        delivery: &mut Delivery,
        partitions: &Partitions<'_>,
        member: &ManualMember,
        full_partitions: usize,
    ) {
        if now < self.next_update {
            return;
        }
        self.next_update = now + INTERVAL;

        let Tally { applied, duplicates, held } = std::mem::take(&mut delivery.tally);
        for (outcome, count) in [("inserted", applied), ("skipped", duplicates), ("held", held)] {
            if count > 0 {
                metrics::counter(&catalogue::CONSUMER_EVENTS).add(count, &self.labels("outcome", outcome));
            }
        }
        for topic in &self.settings.topics {
            let lag = partitions.lag(topic, delivery, &self.sample.borrow().status.backlog);
            metrics::gauge(&catalogue::CONSUMER_LAG).record(lag as f64, &self.labels("topic", topic));
        }
        if self.settings.handler.batch > 0 {
            let labels = [KeyValue::new("group", self.settings.consumer.as_str())];
            metrics::gauge(&catalogue::CONSUMER_BATCH_LIMIT)
                .record(delivery.batch_size.limit(now) as f64, &labels);
        }

        let is_saving = self.saved_at.is_some_and(|at| now < at + STALL)
            && self.failed_at.is_none_or(|at| now > at + CALM);
        self.set_problem("inbox", (!is_saving).then_some("unavailable: run `inbox-receiver doctor`"));
        let is_stalled = partitions.inactive_since().any(|since| now > since + STALL);
        self.set_problem("position", is_stalled.then_some("a partition's offsets cannot be read from Kafka"));
        let error = member
            .lasting_error()
            .map(|error| format!("{error}; check the ACLs and the group's other members"));
        self.set_problem("group", error.as_deref());

        self.update_stuck_keys(delivery, full_partitions);
    }

    fn update_stuck_keys(&mut self, delivery: &Delivery, full_partitions: usize) {
        let Sample { status, has_other_database } = self.sample.borrow().clone();
        let handler = &delivery.handler;
        let in_outage = if handler.is_down() { delivery.queues.len().max(1) as i64 } else { 0 };

        self.set_stuck(&UNAVAILABLE, in_outage.max(status.unavailable));
        self.set_stuck(&FAILING, if handler.failures >= MANY_FAILURES { status.retrying } else { 0 });
        self.set_stuck(&REJECTIONS, if handler.rejections >= MANY_REJECTIONS { status.parked } else { 0 });
        self.set_stuck(&NO_PROOF, status.without_proof);
        self.set_stuck(&DEAD_LETTER, status.without_dead_letter);
        self.set_stuck(&FULL, full_partitions as i64);
        self.set_stuck(&OTHER_DATABASE, has_other_database.into());

        // A bad event must not block the rollout of its fix, so the other reasons leave the receiver ready.
        let outage = handler.is_down().then(|| format!("{}: {}", UNAVAILABLE.advice, handler.refusal));
        self.set_problem(UNAVAILABLE.label, outage.as_deref());
        for (reason, applies) in [(NO_PROOF, status.without_proof > 0), (FULL, full_partitions > 0)] {
            let advice = applies.then(|| reason.advice_for(&self.settings.consumer));
            self.set_problem(reason.label, advice.as_deref());
        }
    }

    fn set_stuck(&mut self, reason: &Reason, keys: i64) {
        if keys > 0 || self.logged.remove(reason.label) {
            metrics::gauge(&catalogue::CONSUMER_STUCK)
                .record(keys as f64, &self.labels("reason", reason.label));
        }
        if keys > 0 && self.logged.insert(reason.label) {
            tracing::error!("{}", reason.advice_for(&self.settings.consumer));
        }
    }

    fn set_problem(&self, part: &str, problem: Option<&str>) {
        match problem {
            Some(problem) => self.health.not_ready(part, problem),
            None => self.health.ready(part),
        }
    }

    fn labels(&self, name: &'static str, value: &str) -> [KeyValue; 2] {
        [KeyValue::new("group", self.settings.consumer.as_str()), KeyValue::new(name, value.to_owned())]
    }
}
