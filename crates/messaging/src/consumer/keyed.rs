//! A tracked consumer that handles different keys concurrently, and each key's records one at a time.
//!
//! It works in **rounds**. A round compares the offsets in the database with Kafka's, and then handles records until a
//! rebalance or a failure of the database. It then forgets its [`Window`], and the next round reads those records
//! again. No proof therefore survives a restore or a change of owner.

use std::{convert::Infallible, future::pending, time::Duration};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::{
    ConsumerOptions, Step,
    source::{OFFSET_CHECK_INTERVAL, Source},
    window::{Finished, Window},
};
use crate::{Error, KafkaOptions, Offsets, verbatim::Verbatim};

const STORE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_WAIT: Duration = Duration::from_secs(1);
/// While its window is full, a member does not poll. After this time, it pauses its partitions and polls again, so that
/// it takes part in rebalances. Pausing at once would discard the prefetched records.
const PAUSE_AFTER: Duration = Duration::from_secs(1);

/// Ends a round. It holds the database's offset for each partition in which the database is behind Kafka.
#[derive(Debug, Default)]
pub struct Restart(pub Offsets);

/// Does the work of a keyed consumer.
pub trait KeyedHandler: Sync {
    /// The evidence that a record needs no further handling.
    type Proof: Send;

    /// Called before each round's first [`Self::store`].
    fn start_round(&self);

    /// Returns once `record` is applied or dead-lettered. After `stop`, it should only complete the current attempt.
    fn handle(
        &self,
        record: &Verbatim,
        stop: &CancellationToken,
    ) -> impl Future<Output = Result<Self::Proof, Restart>> + Send;

    /// Checks `proofs` and stores `steps`, in one transaction.
    fn store(
        &self,
        steps: &[Step],
        proofs: Vec<Self::Proof>,
    ) -> impl Future<Output = Result<(), Restart>> + Send;

    /// Reports regularly why the member cannot join its group or read its topics, if it cannot.
    fn report(&self, error: Option<String>);
}

/// Consumes until `shutdown`, or until a fatal error of librdkafka.
pub async fn consume_keyed(
    kafka: &KafkaOptions,
    options: &ConsumerOptions,
    handler: &impl KeyedHandler,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let mut source = Source::new(kafka, options, &options.group)?;
    source.is_tracked = true;
    loop {
        // A member with old certificates or a denied topic stops as it would at shutdown, and is then replaced.
        let stop = shutdown.child_token();
        let outdated = source.until_outdated().map(|()| stop.cancel());
        tokio::select! {
            result = run_rounds(&mut source, handler, &stop) => result?,
            never = outdated.then(|()| pending::<Infallible>()) => match never {},
        }
        let Some(next) = source.replace(shutdown).await else { return Ok(()) };
        source = next;
    }
}

async fn run_rounds(
    source: &mut Source,
    handler: &impl KeyedHandler,
    stop: &CancellationToken,
) -> Result<(), Error> {
    loop {
        handler.start_round();
        let rebalances = source.rebalances();
        let Restart(behind) = match check_offsets(source, handler).await {
            Ok(()) => run_round(source, handler, stop).await?,
            Err(restart) => restart,
        };
        source.set_paused(false);
        let has_failed = behind == Offsets::default() && source.rebalances() == rebalances;
        if stop.is_cancelled() || has_failed && source.wait(RETRY_WAIT, stop).await? {
            return Ok(());
        }
        source.rewind(&behind).await?;
    }
}

async fn check_offsets(source: &mut Source, handler: &impl KeyedHandler) -> Result<(), Restart> {
    source.fetch_expected_offsets().await.map_err(restart_after)?;
    let steps = source.expected().checks();
    handler.store(&steps, Vec::new()).await?;
    source.track_checked(&steps).await;
    Ok(())
}

async fn run_round<H: KeyedHandler>(
    source: &mut Source,
    handler: &H,
    stop: &CancellationToken,
) -> Result<Restart, Error> {
    let rebalances = source.rebalances();
    let ending = stop.child_token();
    let handle = |record: Verbatim| {
        let ending = &ending;
        async move { handler.handle(&record, ending).await.map(|proof| Handled { record, proof }) }
    };
    let mut window = Window::new();
    let mut running = FuturesUnordered::new();
    let mut ticks = interval(STORE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut checked_at = Instant::now();
    let mut had_room_at = Instant::now();
    let mut is_paused = false;
    let restart = loop {
        tokio::select! {
            () = stop.cancelled() => break None,
            record = source.receive(), if is_paused || !window.is_full() => {
                // The poll that returned this record may also have run a rebalance.
                if source.rebalances() != rebalances {
                    break None;
                }
                if window.is_empty() && let Err(error) = source.commit_rewind().await {
                    break Some(restart_after(error));
                }
                running.extend(record?.and_then(|record| window.add(record)).map(handle));
                had_room_at = Instant::now();
            }
            Some(result) = running.next() => match result {
                Ok(Handled { record, proof }) => running.extend(window.finish(&record, proof).map(handle)),
                Err(_) if stop.is_cancelled() => break None,
                Err(restart) => break Some(restart),
            },
            _ = ticks.tick() => {
                if source.rebalances() != rebalances || source.has_stalled_partitions() {
                    break None;
                }
                handler.report(source.lasting_error());
                if source.is_denial_check_due() {
                    stop.cancel();
                }
                if is_paused != (window.is_full() && had_room_at.elapsed() > PAUSE_AFTER) {
                    is_paused = !is_paused;
                    source.set_paused(is_paused);
                }
                let mut stored = store(source, handler, window.take_finished()).await;
                if stored.is_ok() && checked_at.elapsed() > OFFSET_CHECK_INTERVAL {
                    stored = check_offsets(source, handler).await;
                    checked_at = Instant::now();
                }
                if let Err(restart) = stored {
                    break Some(restart);
                }
            }
        }
    };

    // Let the attempts in flight end, so that a key never has two requests from this member.
    ending.cancel();
    while let Some(result) = running.next().await {
        if let Ok(Handled { record, proof }) = result {
            window.finish(&record, proof);
        }
    }
    Ok(match restart {
        Some(restart) => restart,
        None => store(source, handler, window.take_finished()).await.err().unwrap_or_default(),
    })
}

struct Handled<P> {
    record: Verbatim,
    proof: P,
}

async fn store<H: KeyedHandler>(
    source: &mut Source,
    handler: &H,
    finished: Finished<H::Proof>,
) -> Result<(), Restart> {
    // A partition that was revoked has no step.
    let steps = source.expected().steps_to(&finished.next_offsets);
    if !steps.is_empty() {
        handler.store(&steps, finished.proofs).await?;
        source.stepped(&steps);
        source.store_offsets(
            &steps.iter().map(|step| (step.topic.as_str(), step.partition, step.to)).collect(),
        );
    }
    Ok(())
}

fn restart_after(error: Error) -> Restart {
    tracing::warn!(
        error = telemetry::chain(&error),
        "failed to fetch or rewind the committed offsets; retrying"
    );
    Restart::default()
}
