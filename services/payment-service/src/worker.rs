//! Makes the calls that are due: one at a time a worker, any number of workers and replicas.

use std::{
    convert::Infallible,
    sync::{Arc, LazyLock, Mutex, PoisonError},
    time::Duration,
};

use backon::{BackoffBuilder, ExponentialBuilder};
use opentelemetry::{KeyValue, metrics::Histogram};
use outbox::Wake;
use recovery::restore::Fence;
use sea_orm::DatabaseConnection;
use telemetry::{catalogue, metrics, spans};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::{
    Error,
    app::{give_up_call, postpone_call, settle_call_behind, withdraw_call},
    gateway::{Answer, Gateway},
    settings,
    store::calls::{self, Call, Leased, Pick},
};

static CALLS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::GATEWAY_CALLS));

/// Opens after so many calls in a row without an answer; shared by the workers of a process.
#[derive(Default)]
pub(crate) struct Circuit {
    state: Mutex<(u32, Option<Instant>)>,
}

impl Circuit {
    /// Which call may be made now. The one who asks when the time is over makes the trial call, and others wait for
    /// another `open`.
    ///
    /// # Errors
    /// None, and for how long.
    fn admit(&self, open: Duration) -> Result<Pick, Duration> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(until) = state.1 else { return Ok(Pick::LongestDue) };
        let now = Instant::now();
        if until > now {
            return Err(until - now);
        }
        state.1 = Some(now + open);
        Ok(Pick::Newest)
    }

    fn is_open(&self) -> bool {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).1.is_some()
    }

    fn answered(&self) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = (0, None);
    }

    fn unanswered(&self, limit: u32, open: Duration) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.0 += 1;
        if state.0 >= limit {
            if state.1.is_none() {
                tracing::warn!(
                    failures = state.0,
                    ?open,
                    "the payment provider is not responding; circuit breaker opened"
                );
            }
            state.1 = Some(Instant::now() + open);
        }
    }
}

/// What a worker works with.
#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) db: DatabaseConnection,
    pub(crate) gateway: Gateway,
    pub(crate) topic: String,
    pub(crate) settings: settings::Gateway,
    pub(crate) circuit: Arc<Circuit>,
    /// Whose turn it is to look for a call that is due.
    pub(crate) looking: Arc<tokio::sync::Mutex<()>>,
    /// Told after each commit that appended an event.
    pub(crate) wake: Wake,
}

impl Worker {
    /// Whether calls wait for a worker although the provider is answering. That delay is Brew's own.
    pub(crate) async fn has_backlog(self) -> Result<bool, sea_orm::DbErr> {
        Ok(!self.circuit.is_open() && database::answered(calls::is_backlogged(&self.db)).await?)
    }

    /// Makes calls until `shutdown`; the one under way is ended first.
    pub(crate) async fn run(self, shutdown: CancellationToken) -> Result<(), Infallible> {
        while !shutdown.is_cancelled() {
            let Some(leased) = self.next(&shutdown).await else { continue };
            if let Err(error) = self.make(&leased).await {
                let error = telemetry::chain(&error);
                tracing::warn!(
                    error, order = %leased.call.order_id,
                    "failed to store the provider's response; the call will be retried"
                );
                shutdown.run_until_cancelled(tokio::time::sleep(Duration::from_secs(1))).await;
            }
        }
        Ok(())
    }

    /// The next call, or none after a pause. While there is none one worker looks, every `poll_ms`, and the others wait
    /// for their turn.
    async fn next(&self, shutdown: &CancellationToken) -> Option<Leased> {
        let turn = self.looking.lock().await;
        if shutdown.is_cancelled() {
            return None;
        }
        // Longer than the call: nobody else makes it while it is under way.
        let lease = Duration::from_millis(self.settings.timeout_ms) + Duration::from_secs(5);
        let pause = match self.circuit.admit(Duration::from_millis(self.settings.circuit_open_ms)) {
            Err(open) => {
                drop(turn);
                open
            }
            Ok(pick) => match database::answered(calls::take(Fence::Required, &self.db, pick, lease)).await {
                Ok(Some(call)) => return Some(call),
                Ok(None) => Duration::from_millis(self.settings.poll_ms.get()),
                Err(error) => {
                    tracing::warn!(
                        error = telemetry::chain(&error),
                        "failed to claim a provider call; retrying"
                    );
                    Duration::from_secs(1)
                }
            },
        };
        shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
        None
    }

    async fn make(&self, leased: &Leased) -> Result<(), Error> {
        let call = &leased.call;
        let span = spans::step("call provider");
        telemetry::context::set_parent(&span, &call.trace);
        let made = async {
            let began = Instant::now();
            let answer = self.gateway.make(leased).await;
            let labels = [
                KeyValue::new("operation", call.operation.as_str()),
                KeyValue::new("outcome", answer.outcome()),
            ];
            CALLS.record(began.elapsed().as_secs_f64(), &labels);
            database::answered(self.settle(call, answer)).await
        };
        made.instrument(span).await
    }

    async fn settle(&self, call: &Call, answer: Answer) -> Result<(), Error> {
        let (order, operation) = (call.order_id, call.operation.as_str());
        match answer {
            Answer::Settled(outcome) => {
                self.circuit.answered();
                match settle_call_behind(Fence::Required, &self.db, &self.topic, call, &outcome).await {
                    Err(Error::Impossible(why)) => {
                        tracing::error!(%order, operation, %why, "the provider call is stuck and needs an operator");
                        give_up_call(&self.db, call, &why.to_string()).await?;
                    }
                    settled => {
                        settled?;
                        self.wake.wake();
                    }
                }
            }
            Answer::NotNeeded => withdraw_call(&self.db, call).await?,
            Answer::Senseless(why) => {
                self.circuit.answered();
                tracing::error!(%order, operation, why, "the provider call is stuck and needs an operator");
                give_up_call(&self.db, call, &why).await?;
            }
            // Nothing about whether the provider is there: other calls may get through.
            Answer::Denied(why) => self.postpone(call, &why).await?,
            Answer::Unclear(why) => {
                let open = Duration::from_millis(self.settings.circuit_open_ms);
                self.circuit.unanswered(self.settings.circuit_failures, open);
                self.postpone(call, &why).await?;
            }
        }
        Ok(())
    }

    async fn postpone(&self, call: &Call, why: &str) -> Result<(), Error> {
        let (order, operation, attempt) = (call.order_id, call.operation.as_str(), call.attempts);
        let delay = self.delay(attempt);
        tracing::warn!(
            %order, operation, attempt, why, ?delay,
            "the outcome of the provider call is unknown; retrying with the same idempotency key"
        );
        postpone_call(&self.db, call, delay, why).await
    }

    fn delay(&self, attempts: i32) -> Duration {
        let tries = usize::try_from(attempts.clamp(1, 30)).unwrap_or(1);
        ExponentialBuilder::default()
            .with_min_delay(Duration::from_millis(self.settings.retry_min_ms))
            .with_max_delay(Duration::from_millis(self.settings.retry_max_ms))
            .with_jitter()
            .without_max_times()
            .build()
            .nth(tries - 1)
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn the_circuit_opens_lets_one_try_and_closes() {
        let circuit = Circuit::default();
        circuit.unanswered(2, OPEN);
        assert_eq!(circuit.admit(OPEN), Ok(Pick::LongestDue));
        circuit.unanswered(2, OPEN);
        assert!(circuit.admit(OPEN).is_err());
        tokio::time::advance(OPEN).await;
        assert_eq!(circuit.admit(OPEN), Ok(Pick::Newest), "the trial");
        assert!(circuit.admit(OPEN).is_err(), "the others wait");
        circuit.answered();
        assert_eq!(circuit.admit(OPEN), Ok(Pick::LongestDue));
    }
}
