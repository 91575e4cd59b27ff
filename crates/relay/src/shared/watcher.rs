//! Wakes a sleeping outbox when a writer takes an id from that outbox's sequence. An outbox sleeps while it has nothing
//! to publish.

use std::{
    collections::HashSet,
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use outbox::{
    Error, SessionOptions, Wake,
    connection::{connect_for_relay, within},
    shared::{Sequence, moved_sequences},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use tokio_postgres::Client;

/// The wait after a failed query.
const RETRY_WAIT: Duration = Duration::from_secs(1);
/// Limits the watcher's queries while many writers send `NOTIFY`. For example, if a query takes 1 ms, a notification
/// can trigger the next query no sooner than 4 ms after the first one started.
const REST_FACTOR: u32 = 4;

/// A sleeping outbox, which wakes when the sender is dropped.
type Sleeper = (Sequence, oneshot::Sender<Infallible>);

#[derive(Default)]
pub(crate) struct Watcher {
    sleepers: Mutex<Vec<Sleeper>>,
}

impl Watcher {
    /// Waits until an outbox's id sequence changes. `sequence` is the state that the caller last saw. Also returns if
    /// the sequence cannot be read.
    pub(crate) async fn until_moved(&self, sequence: Sequence) {
        let (sender, woken) = oneshot::channel();
        self.sleepers().push((sequence, sender));
        let Err(_dropped) = woken.await;
    }

    /// Reads the sequences of the sleeping outboxes every `interval`, and after each `wake`.
    pub(crate) async fn run(
        &self,
        source: &str,
        options: &SessionOptions,
        interval: Duration,
        wake: &Wake,
    ) -> Infallible {
        let (mut client, mut wake_ups) = (None, wake.subscribe());
        loop {
            let started = Instant::now();
            if let Err(error) = self.wake_moved(&mut client, options).await {
                let error = telemetry::chain(&error);
                tracing::warn!(source, error, "failed to read the sequences of idle outboxes; polling them");
                sleep(RETRY_WAIT).await;
            }
            let rested = started + (started.elapsed() * REST_FACTOR).min(interval);
            let notified = async {
                let _never_closed = wake_ups.changed().await;
                tokio::time::sleep_until(rested).await;
            };
            let _either = timeout(interval, notified).await;
        }
    }

    /// Wakes the outboxes whose sequences have moved. On an error, this wakes all sleeping outboxes.
    async fn wake_moved(&self, kept: &mut Option<Client>, options: &SessionOptions) -> Result<(), Error> {
        let mut sleepers = std::mem::take(&mut *self.sleepers());
        sleepers.retain(|(_, sender)| !sender.is_closed());
        if sleepers.is_empty() {
            return Ok(());
        }
        let client = match kept.take().filter(|client| !client.is_closed()) {
            Some(client) => client,
            None => connect_for_relay(options).await?,
        };

        // An outbox's worker and its timers usually wait for the same change, so read that sequence once.
        let distinct: HashSet<Sequence> = sleepers.iter().map(|(sequence, _)| *sequence).collect();
        let sequences: Vec<Sequence> = distinct.into_iter().collect();
        let moved = within(options.connect_timeout, moved_sequences(&client, &sequences)).await?;
        *kept = Some(client);

        let unchanged: HashSet<Sequence> = sequences
            .into_iter()
            .zip(moved)
            .filter_map(|(sequence, moved)| (!moved).then_some(sequence))
            .collect();
        sleepers.retain(|(sequence, _)| unchanged.contains(sequence));
        self.sleepers().extend(sleepers);
        Ok(())
    }

    fn sleepers(&self) -> MutexGuard<'_, Vec<Sleeper>> {
        self.sleepers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
