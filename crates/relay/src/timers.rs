//! Moves due timers into the outbox, from which the relay publishes them like any other row.
//!
//! The mover sleeps until the next timer is due. To notice new timers, it also checks once per slow round. The
//! database's watcher wakes the mover sooner when the outbox's sequence moves.

use std::{convert::Infallible, time::Duration};

use opentelemetry::KeyValue;
use outbox::{
    connection::within,
    shared::Sequence,
    timers::{self, Outlook},
};
use telemetry::{Repeats, catalogue, metrics};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tokio_postgres::error::SqlState;

use crate::Setup;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timers that are due within this time share a transaction.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// Ordinary events also move the sequence. This limits the queries that they cause in an outbox without timers.
const MIN_WAIT_UNUSED: Duration = Duration::from_secs(2);
/// An outbox counts as using timers for this long after it last had one.
const IN_USE_FOR: Duration = Duration::from_secs(3600);

pub(crate) async fn run(setup: &Setup) -> Infallible {
    let late_timer = Notify::new();
    tokio::select! {
        never = fire_on_time(setup, &late_timer) => never,
        never = fire_late(setup, &late_timer) => never,
    }
}

async fn fire_on_time(setup: &Setup, late_timer: &Notify) -> Infallible {
    let mut in_use_until = Instant::now();
    let mut changed_at: Option<Instant> = None;
    let mut last_sequence: Option<Sequence> = None;
    let errors = Repeats::default();
    loop {
        let mut has_fired = false;
        let outlook = match Box::pin(fire_all(setup, &mut has_fired)).await {
            Ok(outlook) => {
                setup.health.forget(&health_part(setup));
                errors.clear();
                outlook
            }
            Err(error) => {
                report(setup, &error, &errors);
                sleep(CHECK_INTERVAL).await;
                continue;
            }
        };
        if outlook.lateness.is_some_and(|lateness| lateness > CHECK_INTERVAL) {
            late_timer.notify_one();
        }

        let now = Instant::now();
        let round = setup.round_wait(CHECK_INTERVAL);
        if has_fired || outlook.lateness.or(outlook.next_in).is_some() {
            in_use_until = now + IN_USE_FOR;
            changed_at = changed_at.or(Some(now));
        }
        if last_sequence.is_some_and(|sequence| sequence != outlook.sequence) {
            changed_at = Some(now);
        }
        last_sequence = Some(outlook.sequence);

        let min_wait = if now < in_use_until { MIN_WAIT } else { MIN_WAIT_UNUSED };
        // The sequence is unknown if the timers' table is not granted.
        if round <= min_wait || outlook.sequence == Sequence::default() {
            sleep(round).await;
            continue;
        }

        // The sequence moves before its writer commits, and a due timer waits for its aggregate's lock. In both cases,
        // the mover checks again at doubling intervals.
        let waits = [outlook.next_in, outlook.lateness, changed_at.map(|at| now - at)];
        let wait = waits.into_iter().flatten().fold(round, Duration::min).max(min_wait);
        if timeout(wait, setup.database.watcher.until_moved(outlook.sequence)).await.is_ok() {
            tokio::time::sleep_until(now + min_wait).await;
        }
    }
}

/// Fires the timers of busy aggregates. Postgres hands a lock straight to the next waiting writer, so the mover has to
/// join that queue.
async fn fire_late(setup: &Setup, late_timer: &Notify) -> Infallible {
    let errors = Repeats::default();
    loop {
        late_timer.notified().await;
        match Box::pin(queue_for_locks(setup)).await {
            Ok(()) => _ = errors.clear(),
            Err(error) => report(setup, &error, &errors),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn queue_for_locks(setup: &Setup) -> Result<(), outbox::Error> {
    let limit = setup.options.iteration_timeout();
    loop {
        let late = setup.with_client(async |client| within(limit, timers::late_aggregate(client)).await);
        let Some(aggregate) = late.await? else { return Ok(()) };

        // Other timers and events do not use this connection, so the wait does not delay them.
        let fired = setup.with_maintenance_client(async |client| {
            within(limit, timers::fire_when_unlocked(client, &aggregate)).await
        });
        if fired.await? {
            setup.wake.wake();
        } else {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Fires the timers that are due now, for a relay that exits once the outbox is drained. Returns false after an error,
/// when it is time for another attempt.
pub(crate) async fn run_once(setup: &Setup, errors: &Repeats) -> bool {
    let Err(error) = Box::pin(fire_all(setup, &mut false)).await else {
        setup.health.forget(&health_part(setup));
        return true;
    };
    report(setup, &error, errors);
    sleep(CHECK_INTERVAL).await;
    false
}

async fn fire_all(setup: &Setup, has_fired: &mut bool) -> Result<Outlook, outbox::Error> {
    let limit = setup.options.iteration_timeout();
    loop {
        // Each transaction borrows the connection again, so that the database's other outboxes can use it in between.
        let step = setup.with_client(async |client| {
            let outlook = timers::outlook(client).await?;
            record_lateness(setup, outlook.lateness.unwrap_or_default());
            let is_due = outlook.lateness.is_some_and(|late| !*has_fired || late > MIN_WAIT);
            let fired = is_due && timers::fire(client).await?;
            Ok((!fired).then_some(outlook))
        });
        if let Some(outlook) = within(limit, step).await? {
            return Ok(outlook);
        }
        *has_fired = true;
        setup.wake.wake();
    }
}

/// The workers already report an outage or a locked outbox in the readiness check.
fn report(setup: &Setup, error: &outbox::Error, errors: &Repeats) {
    let text = database::reason(error).to_string();
    if matches!(error, outbox::Error::Session(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE))
    {
        setup.health.not_ready(health_part(setup), &text);
    }
    if let Some(times) = errors.count(&text) {
        tracing::warn!(source = setup.source.name, error = text, times, "failed to fire timers");
    }
}

/// Called when an outbox no longer exists.
pub(crate) fn clear(setup: &Setup) {
    setup.health.forget(&health_part(setup));
    record_lateness(setup, Duration::ZERO);
}

fn record_lateness(setup: &Setup, lateness: Duration) {
    let label = [KeyValue::new("source", setup.source.name.clone())];
    metrics::gauge(&catalogue::OUTBOX_TIMER_LATENESS).record(lateness.as_secs_f64(), &label);
}

fn health_part(setup: &Setup) -> String {
    format!("timers of {}", setup.source.name)
}
