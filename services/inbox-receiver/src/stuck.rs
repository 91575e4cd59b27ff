//! Reports the keys that wait for an operator, in the log, a gauge and the readiness check.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use opentelemetry::KeyValue;
use runtime::Health;
use telemetry::{catalogue, metrics};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reason {
    pub(crate) label: &'static str,
    advice: &'static str,
}

pub(crate) const UNAVAILABLE: Reason =
    Reason { label: "unavailable", advice: "the handler is down or overloaded" };
pub(crate) const FAILING: Reason = Reason {
    label: "failing",
    advice: "an event keeps failing, and no other succeeds; check the handler and --url",
};
pub(crate) const REJECTIONS: Reason = Reason {
    label: "rejections",
    advice: "delivery is paused after twenty rejected events in a row; check the handler and id_header",
};
pub(crate) const NO_PROOF: Reason = Reason {
    label: "no_proof",
    advice: "the handler answered 2xx, but the id is not in the inbox; it must commit inbox_accept with this \
        consumer's name and ce-id, in this database and schema; if the receiver has the wrong name or inbox, \
        correct that and undo nothing; otherwise stop every receiver, and then fix the handler; each stuck event \
        was posted at least twice, so undo all its effects if its id is still not in the inbox; \
        then start the receivers",
};
pub(crate) const DEAD_LETTER: Reason =
    Reason { label: "dead_letter", advice: "a dead letter cannot be written; check its topic and the ACLs" };

pub(crate) struct StuckKeys {
    consumer: &'static str,
    health: Health,
    counts: Mutex<BTreeMap<Reason, i32>>,
}

/// A key counts as stuck until this is dropped.
pub(crate) struct Stuck<'a> {
    keys: &'a StuckKeys,
    reason: Reason,
}

impl StuckKeys {
    pub(crate) fn new(consumer: &'static str, health: Health) -> Self {
        Self { consumer, health, counts: Mutex::default() }
    }

    /// Logs only the first key for each reason, because an outage affects thousands.
    pub(crate) fn add(&self, reason: Reason, record: &messaging::Received, why: &str) -> Stuck<'_> {
        if self.count(reason, 1) == 1 {
            tracing::error!(place = %record.place(), why, "{}", reason.advice);
        }
        Stuck { keys: self, reason }
    }

    fn count(&self, reason: Reason, change: i32) -> i32 {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(reason).or_default();
        *count += change;
        let labels = [KeyValue::new("group", self.consumer), KeyValue::new("reason", reason.label)];
        metrics::gauge(&catalogue::CONSUMER_STUCK).record(f64::from(*count), &labels);
        match *count {
            0 => self.health.forget(reason.label),
            _ => self.health.not_ready(reason.label, reason.advice),
        }
        *count
    }
}

impl Drop for Stuck<'_> {
    fn drop(&mut self) {
        self.keys.count(self.reason, -1);
    }
}
