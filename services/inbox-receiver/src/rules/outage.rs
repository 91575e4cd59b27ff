//! Detects that the handler is down or overloaded, and paces the probes.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::retry::{Failure, MAX_OVERLOAD_DELAY, Outcome};
use crate::event::KeyHash;

/// With fewer refused keys, the events may be at fault.
const OUTAGE_KEYS: usize = 3;
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// What the latest answers show about the handler.
#[derive(Default)]
pub(crate) struct HandlerState {
    refused_keys: BTreeSet<KeyHash>,
    outage: Option<Outage>,
    /// Both count the answers since the last success.
    pub(crate) rejections: usize,
    pub(crate) failures: usize,
    /// The cause of an outage, for `/readyz`.
    pub(crate) refusal: String,
}

struct Outage {
    since: Instant,
    next_probe: Instant,
    confirmed_at: Instant,
}

impl HandlerState {
    /// The retries of stored events start no outage, or a few bad events would keep slowing all others.
    pub(super) fn record(&mut self, outcome: Outcome, key: KeyHash, is_retry: bool, now: Instant) {
        match outcome.failure() {
            None => *self = Self::default(),
            Some(Failure::Unavailable) => self.record_refusal(outcome, key, is_retry, now),
            Some(Failure::Rejected) => {
                *self = Self { rejections: self.rejections + 1, failures: self.failures, ..Self::default() }
            }
            Some(_) => {
                *self = Self { rejections: self.rejections, failures: self.failures + 1, ..Self::default() }
            }
        }
    }

    fn record_refusal(&mut self, outcome: Outcome, key: KeyHash, is_retry: bool, now: Instant) {
        if !is_retry || self.is_down() {
            self.refused_keys.insert(key);
        }
        if outcome == Outcome::Unreachable || self.refused_keys.len() >= OUTAGE_KEYS {
            self.refused_keys.clear();
            let new = Outage { since: now, next_probe: now + MIN_PROBE_INTERVAL, confirmed_at: now };
            self.outage.get_or_insert(new).confirmed_at = now;
        }

        if let (Some(outage), Outcome::Overloaded { retry_after }, false) =
            (&mut self.outage, outcome, is_retry)
        {
            outage.next_probe = outage.next_probe.max(now + retry_after);
            outage.confirmed_at = outage.next_probe;
        }
    }

    /// An outage also ends when too few keys are left to confirm it.
    pub(super) fn expire(&mut self, now: Instant) {
        self.outage.take_if(|outage| now > outage.confirmed_at + MAX_OVERLOAD_DELAY);
    }

    pub(crate) fn is_down(&self) -> bool {
        self.outage.is_some()
    }

    pub(super) fn allows_request(&self, now: Instant) -> bool {
        self.outage.as_ref().is_none_or(|outage| outage.next_probe <= now)
    }

    pub(super) fn start_request(&mut self, now: Instant) {
        if let Some(outage) = &mut self.outage {
            outage.next_probe =
                now + ((now - outage.since) / 4).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL);
        }
    }
}
