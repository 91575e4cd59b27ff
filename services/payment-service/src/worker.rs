//! Sends the provider calls that are stored in `gateway_calls`. Each payment-service replica runs one `Worker` to send
//! them. The `Worker` is unrelated to the workers of the outbox relay.
//!
//! The `Worker` leases batches of calls that are due, sends the calls concurrently, and stores the responses in
//! batches. A call holds no database connection while it waits for the provider.

use std::{
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use backon::{BackoffBuilder, ExponentialBuilder};
use database::{Failure, errors::lets_event_wait, with_timeout};
use opentelemetry::{KeyValue, metrics::Histogram};
use outbox::Wake;
use sea_orm::DatabaseConnection;
use shop_service::Sweep;
use telemetry::{catalogue, metrics, spans};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::{
    Error,
    app::{postpone_call, settle_calls, take_calls, withdraw_call},
    circuit::Circuit,
    domain::Outcome,
    gateway::{Answer, Gateway},
    settings,
    store::calls::{self, Call, Leased},
};

static CALLS: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::GATEWAY_CALLS));

/// A replica leases a provider call for the call's timeout plus this margin, which leaves time to store the response.
/// No other replica sends the call during the lease.
const LEASE_MARGIN: Duration = Duration::from_secs(5);
const RETRY_DATABASE_AFTER: Duration = Duration::from_secs(1);
/// After a response arrives, the `Worker` waits for more responses, so that it can store them in one transaction. It
/// waits this long for each call that is still in flight, but at most `GATHER_MAX` in total.
const GATHER_PER_CALL: Duration = Duration::from_millis(2);
const GATHER_MAX: Duration = Duration::from_millis(50);

/// Maximum number of concurrent transactions that store responses. A locked payment or a dead connection blocks only
/// one of these transactions.
const MAX_STORES: usize = 3;

type InFlight = JoinSet<(Call, Answer)>;

#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) db: DatabaseConnection,
    pub(crate) gateway: Gateway,
    pub(crate) topic: String,
    pub(crate) settings: settings::Gateway,
    pub(crate) circuit: Arc<Mutex<Circuit>>,
    /// Signalled after each commit that may have stored a provider call.
    pub(crate) new_calls: Wake,
    /// Signalled after each commit that appended an event.
    pub(crate) new_events: Wake,
}

impl Worker {
    /// Returns true if provider calls are backlogged and the circuit breaker is closed. A closed breaker means
    /// that the provider is responding, so this service is causing the delay. While this returns true, order-service
    /// assumes that events are not flowing, and suspends order timeouts.
    pub(crate) async fn has_backlog(self) -> Result<bool, sea_orm::DbErr> {
        let is_open = self.circuit().is_open();
        Ok(!is_open && with_timeout(calls::is_backlogged(&self.db)).await?)
    }

    /// Sends calls until `shutdown`, then finishes the calls in flight. Fails only if one of its spawned tasks panics.
    pub(crate) async fn run(self, shutdown: CancellationToken) -> Result<(), JoinError> {
        let (mut in_flight, mut new_calls) = (InFlight::new(), self.new_calls.subscribe());
        let mut stores = JoinSet::new();
        let mut sweep = Sweep::default();
        let (mut next_poll, mut more_due) = (Instant::now(), false);
        while !shutdown.is_cancelled() {
            tokio::select! {
                Some(first) = in_flight.join_next(), if stores.len() < MAX_STORES => {
                    stores.spawn(self.clone().store(gather(first?, &mut in_flight).await?));
                    continue;
                }
                Some(stored) = stores.join_next() => {
                    stored?;
                    if !more_due {
                        continue;
                    }
                }
                Ok(()) = new_calls.changed() => {}
                () = sleep_until(next_poll) => {}
                () = shutdown.cancelled() => break,
            }
            new_calls.mark_unchanged();
            (next_poll, more_due) = match self.start_due_calls(&mut in_flight, &mut sweep).await {
                Ok(more_due) => {
                    (Instant::now() + Duration::from_millis(self.settings.poll_ms.get()), more_due)
                }
                Err(error) => {
                    tracing::warn!(
                        error = %database::reason(&error),
                        "failed to claim provider calls; retrying"
                    );
                    (Instant::now() + RETRY_DATABASE_AFTER, false)
                }
            };
        }
        while let Some(first) = in_flight.join_next().await {
            self.clone().store(gather(first?, &mut in_flight).await?).await;
        }
        while let Some(stored) = stores.join_next().await {
            stored?;
        }
        Ok(())
    }

    /// Leases and starts the provider calls that are due, up to the number that the circuit breaker allows. Returns
    /// true if more calls may be due.
    async fn start_due_calls(
        &self,
        in_flight: &mut InFlight,
        sweep: &mut Sweep,
    ) -> Result<bool, sea_orm::DbErr> {
        let Some((pick, limit)) = self.circuit().admit(in_flight.len()) else { return Ok(true) };
        let lease = Duration::from_millis(self.settings.timeout_ms) + LEASE_MARGIN;
        let due = with_timeout(take_calls(&self.db, sweep, pick, lease, limit)).await?;
        let more_due = due.len() == limit;
        self.circuit().is_limiting = more_due;
        for leased in due {
            in_flight.spawn(self.clone().execute_call(leased));
        }
        Ok(more_due)
    }

    async fn execute_call(self, leased: Leased) -> (Call, Answer) {
        let span = spans::step("call provider");
        telemetry::context::set_parent(&span, &leased.call.trace);
        let began = Instant::now();
        let answer = self.gateway.execute(&leased).instrument(span).await;
        let took = began.elapsed();

        if matches!(answer, Answer::Settled(_)) {
            self.circuit().record_latency(took);
        }
        let labels = [
            KeyValue::new("operation", leased.call.operation.as_str()),
            KeyValue::new("outcome", answer.outcome()),
        ];
        CALLS.record(took.as_secs_f64(), &labels);
        (leased.call, answer)
    }

    /// Stores a batch of responses. If a response cannot be stored, its provider call is sent again when the lease
    /// ends.
    async fn store(self, mut answers: Vec<(Call, Answer)>) {
        let mut definite = Vec::new();
        for (call, answer) in &answers {
            match answer {
                Answer::Settled(outcome) => {
                    self.circuit().record_answer();
                    definite.push((call, outcome));
                }
                Answer::Unexpected(_) => self.circuit().record_answer(),
                Answer::Unclear(_) => self.circuit().record_failure(),
                // Leave the circuit breaker unchanged, because these two results do not show whether other provider
                // calls would succeed.
                Answer::Denied(_) | Answer::NotNeeded => {}
            }
        }
        // A response is definite if the provider executed or refused the operation. Try to store all definite responses
        // in one transaction. If that fails, store them one by one, so that an invalid or locked payment does not block
        // the others.
        if definite.len() > 1 && with_timeout(self.settle(&definite)).await.is_ok() {
            answers.retain(|(_, answer)| !matches!(answer, Answer::Settled(_)));
        }
        for (call, answer) in &answers {
            let Err(error) = with_timeout(self.store_one(call, answer)).await else { continue };
            tracing::warn!(
                error = %database::reason(&error), order = %call.order_id,
                "failed to store the provider's response; the call will be retried"
            );
            if let Error::Database(error) = &error
                && !lets_event_wait(error)
            {
                break;
            }
        }
    }

    async fn store_one(&self, call: &Call, answer: &Answer) -> Result<(), Error> {
        match answer {
            Answer::Settled(outcome) => match self.settle(&[(call, outcome)]).await {
                Err(Error::Impossible(why)) => self.give_up(call, &why.to_string()).await,
                Err(Error::Database(error)) if database::failure(&error) == Failure::Conflict => {
                    tracing::warn!(
                        error = %database::reason(&error), order = %call.order_id,
                        "the payment is locked; retrying the call"
                    );
                    Ok(postpone_call(&self.db, call, self.delay(call.attempts), None).await?)
                }
                settled => settled,
            },
            Answer::NotNeeded => withdraw_call(&self.db, call).await,
            Answer::Unexpected(why) => self.give_up(call, why).await,
            Answer::Denied(why) | Answer::Unclear(why) => self.postpone(call, why).await,
        }
    }

    async fn settle(&self, answers: &[(&Call, &Outcome)]) -> Result<(), Error> {
        let Some((first, _)) = answers.first() else { return Ok(()) };
        let settle = settle_calls(&self.db, &self.topic, answers);
        if spans::statements_under(&first.trace, settle).await? > 0 {
            self.new_calls.wake();
        }
        self.new_events.wake();
        Ok(())
    }

    async fn give_up(&self, call: &Call, why: &str) -> Result<(), Error> {
        let (order, operation) = (call.order_id, call.operation.as_str());
        tracing::error!(%order, operation, why, "the provider call is stuck and needs an operator");
        Ok(calls::mark_stuck(&self.db, &call.idempotency_key, why).await?)
    }

    fn circuit(&self) -> MutexGuard<'_, Circuit> {
        self.circuit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn postpone(&self, call: &Call, why: &str) -> Result<(), Error> {
        let (order, operation, attempt) = (call.order_id, call.operation.as_str(), call.attempts);
        let delay = self.delay(attempt);
        tracing::warn!(
            %order, operation, attempt, why, ?delay,
            "the outcome of the provider call is unknown; retrying with the same idempotency key"
        );
        Ok(postpone_call(&self.db, call, delay, Some(why)).await?)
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

/// Collects responses so that one transaction can store them. Waits `GATHER_PER_CALL` for each call in flight, but at
/// most `GATHER_MAX` in total. Returns `first` and the responses that arrived during the wait.
async fn gather(first: (Call, Answer), in_flight: &mut InFlight) -> Result<Vec<(Call, Answer)>, JoinError> {
    let until = Instant::now() + GATHER_MAX.min(GATHER_PER_CALL * in_flight.len() as u32);
    let mut answers = vec![first];
    while let Ok(Some(next)) = timeout_at(until, in_flight.join_next()).await {
        answers.push(next?);
    }
    Ok(answers)
}
