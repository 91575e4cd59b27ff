//! A circuit breaker and an adaptive concurrency limit for provider calls.
//!
//! A response is **definite** if it shows whether the provider performed the operation. While calls wait for the
//! concurrency limit, it grows by one with each definite response, up to `gateway.workers`. While calls queue at the
//! provider, it shrinks by one instead, so that fewer of them time out. It shrinks by a quarter with each call that
//! times out or gets an inconclusive response. A slow but healthy provider therefore gets many concurrent calls, and an
//! overloaded provider gets few.
//!
//! After `circuit_failures` consecutive calls without a definite response, the circuit opens. It then admits one trial
//! call every `circuit_open_ms`, until a call gets a definite response.

use std::time::Duration;

use tokio::time::Instant;

use crate::{settings, store::calls::Pick};

/// The initial and minimum value of the concurrency limit. If `gateway.workers` is lower, that setting is used instead.
const MIN_CONCURRENCY: usize = 16;

pub(crate) struct Circuit {
    max_concurrency: usize,
    max_failures: u32,
    open_for: Duration,
    timeout: Duration,
    concurrency: usize,
    /// Whether more calls may be due than the limit admits. An unused limit would grow, and admit a whole burst.
    pub(crate) is_limiting: bool,
    /// A moving average over the answered calls.
    latency: Option<Duration>,
    /// The lowest average since the concurrency limit was last at its minimum.
    unloaded_latency: Duration,
    failures: u32,
    /// When the next trial call may start. It is `None` while the circuit is closed.
    next_trial: Option<Instant>,
}

impl Circuit {
    pub(crate) fn new(settings: &settings::Gateway) -> Self {
        let max_concurrency = settings.workers.max(1);
        Self {
            max_concurrency,
            max_failures: settings.circuit_failures,
            open_for: Duration::from_millis(settings.circuit_open_ms),
            timeout: Duration::from_millis(settings.timeout_ms),
            concurrency: MIN_CONCURRENCY.min(max_concurrency),
            is_limiting: true,
            latency: None,
            unloaded_latency: Duration::ZERO,
            failures: 0,
            next_trial: None,
        }
    }

    /// Decides which provider calls to prefer next, and how many may start now. Returns `None` if no call may start.
    pub(crate) fn admit(&mut self, in_flight: usize) -> Option<(Pick, usize)> {
        let free = self.concurrency.checked_sub(in_flight).filter(|free| *free > 0)?;
        let Some(next_trial) = &mut self.next_trial else { return Some((Pick::LongestDue, free)) };
        (*next_trial <= Instant::now()).then(|| {
            *next_trial = Instant::now() + self.open_for;
            (Pick::Newest, 1)
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.next_trial.is_some()
    }

    pub(crate) fn record_latency(&mut self, took: Duration) {
        let latency = self.latency.map_or(took, |average| (7 * average + took) / 8);
        self.latency = Some(latency);
        if latency < self.unloaded_latency || self.concurrency <= MIN_CONCURRENCY {
            self.unloaded_latency = latency;
        }
    }

    pub(crate) fn record_answer(&mut self) {
        self.failures = 0;
        self.next_trial = None;

        // The limit doubles with each round of calls, so it must stop growing long before the timeout.
        let is_queueing = self.latency > Some((self.timeout / 4).max(2 * self.unloaded_latency));
        let concurrency =
            if is_queueing { self.concurrency - 1 } else { self.concurrency + usize::from(self.is_limiting) };
        self.concurrency = concurrency.max(MIN_CONCURRENCY).min(self.max_concurrency);
    }

    pub(crate) fn record_failure(&mut self) {
        self.concurrency = (self.concurrency * 3 / 4).max(MIN_CONCURRENCY).min(self.max_concurrency);
        self.failures = self.failures.saturating_add(1);
        if self.failures >= self.max_failures
            && self.next_trial.replace(Instant::now() + self.open_for).is_none()
        {
            tracing::warn!(
                failures = self.failures,
                open = ?self.open_for,
                "the payment provider is not responding; circuit breaker opened"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circuit(workers: usize) -> Circuit {
        Circuit::new(&settings::Gateway {
            workers,
            circuit_failures: 2,
            ..settings::load(None).unwrap().gateway
        })
    }

    /// While the circuit breaker is open, it admits one trial call every `circuit_open_ms`.
    #[tokio::test(start_paused = true)]
    async fn circuit_breaker_closes_after_a_successful_trial_call() {
        let mut circuit = circuit(4);
        circuit.record_failure();
        assert_eq!(circuit.admit(0), Some((Pick::LongestDue, 4)));
        circuit.record_failure();
        assert_eq!(circuit.admit(0), None);
        tokio::time::advance(circuit.open_for).await;
        assert_eq!(circuit.admit(0), Some((Pick::Newest, 1)));
        assert_eq!(circuit.admit(0), None);
        circuit.record_answer();
        assert_eq!(circuit.admit(0), Some((Pick::LongestDue, 4)));
    }

    /// Answers rounds of calls, and returns the size of the largest round.
    fn most_calls(latency_ms: impl Fn(usize) -> usize) -> usize {
        let mut circuit = circuit(512);
        let mut most = 0;
        for _ in 0..50 {
            let calls = circuit.concurrency;
            most = most.max(calls);
            for _ in 0..calls {
                circuit.record_latency(Duration::from_millis(latency_ms(calls) as u64));
                circuit.record_answer();
            }
        }
        most
    }

    #[test]
    fn overloaded_provider_gets_too_few_calls_to_time_out() {
        let longest_ms = 10 * most_calls(|calls| 10 * calls);
        assert!(longest_ms < 2000, "{longest_ms}");
    }

    #[test]
    fn unused_limit_does_not_grow() {
        let mut circuit = circuit(512);
        circuit.is_limiting = false;
        (0..500).for_each(|_| circuit.record_answer());
        assert_eq!(circuit.admit(0), Some((Pick::LongestDue, MIN_CONCURRENCY)));
    }

    #[test]
    fn slow_provider_with_spare_capacity_gets_all_workers() {
        assert_eq!(most_calls(|_| 2000), 512);
    }

    #[test]
    fn concurrency_limit_grows_with_provider_responses_and_shrinks_with_failures() {
        let mut circuit = circuit(100);
        assert_eq!(circuit.admit(16), None);
        (0..500).for_each(|_| circuit.record_answer());
        assert_eq!(circuit.admit(16), Some((Pick::LongestDue, 84)));
        circuit.record_failure();
        assert_eq!(circuit.admit(0), Some((Pick::LongestDue, 75)));
    }
}
