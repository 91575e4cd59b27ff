//! The leader's loop: read, map, send, spill the rest, store the position, confirm.

use std::time::Duration;

use outbox::{
    Error,
    cdc::SlotState,
    connector::{Checkpoint, Inserted, Leader, Progress, Reader, SpillRow, UNKNOWN_KEY, Unsent, Visibility},
    kafka::Stamp,
    wal::WalBatch,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    event::{Event, Router},
    sender::Sender,
    spilled,
};
use crate::{Mode, Setup};

const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Each row of a batch delays the next batch by this time, unless that batch is full. Small batches cost more per row,
/// so a busy stream sends fewer of them, and leaves the CPU to the writers. A quiet stream is not delayed.
const LINGER_PER_ROW: Duration = Duration::from_micros(300);
const MAX_LINGER: Duration = Duration::from_millis(15);
/// The stream waits this long for the spill to drain. It then spills enough events to make up for the wait.
const MAX_SPILL_WAIT: Duration = Duration::from_secs(3);
/// If the spill makes no progress for this long, all new events spill. A slow broker must not count as a stall, because
/// spilling a backlog doubles its WAL.
const SPILL_STALL: Duration = Duration::from_secs(15);
/// How often a stream that must not confirm is closed, so that its slot can advance.
const REOPEN_INTERVAL: Duration = Duration::from_secs(10);
/// After the WAL sender has ended, its last rows and its error can still arrive. This much silence ends that wait.
const LAST_MESSAGE_WAIT: Duration = Duration::from_secs(5);
/// The longest pause between two queries while the stream waits.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time limit for confirming the last position, and again for closing the replication connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a stream has ended without an error.
pub(super) enum Ended {
    /// The relay is stopping, or has drained the slot.
    Finished,
    /// `accept-gap` needs the leader's lock for a moment.
    Yielded,
}

pub(super) struct Stream<'a> {
    setup: &'a Setup,
    router: &'a dyn Router,
    leader: Leader,
    reader: Reader,
    stop: &'a CancellationToken,
    progress: Progress,
    next_store_at: Instant,
    /// The end of the WAL at the latest store.
    wal_end: u64,
    /// A stored position whose commit a standby still lacks. A failover could keep the advanced slot, and lose that
    /// commit with its spilled events.
    unreplicated: Option<Checkpoint>,
    /// The position to which the slot may advance.
    confirmed: u64,
    reopen_at: Option<Instant>,
    /// A store whose commit the stream has yet to pass. It dates the position while no event does.
    unpassed: Option<Checkpoint>,
    /// Whether the open stream has passed its start.
    is_ready: bool,
    is_lock_wanted: bool,
    /// Before this LSN, events spill without waiting.
    spill_until: u64,
    /// The last value of [`Unsent::next_sendable`], and when it changed.
    next_sendable: Option<i64>,
    spill_moved_at: Instant,
    /// The next batch collects rows until this time.
    linger_until: Instant,
}

impl<'a> Stream<'a> {
    pub(super) fn new(
        setup: &'a Setup,
        router: &'a dyn Router,
        leader: Leader,
        reader: Reader,
        stop: &'a CancellationToken,
    ) -> Self {
        Self {
            progress: leader.progress(),
            confirmed: 0,
            setup,
            router,
            leader,
            reader,
            stop,
            next_store_at: Instant::now(),
            wal_end: 0,
            unreplicated: None,
            reopen_at: None,
            unpassed: None,
            is_ready: false,
            is_lock_wanted: false,
            spill_until: 0,
            next_sendable: None,
            spill_moved_at: Instant::now(),
            linger_until: Instant::now(),
        }
    }

    pub(super) async fn run(mut self, sender: &mut Sender<'_>) -> Result<Ended, Error> {
        let start = self.store(&[]).await?;
        let end = if self.setup.mode == Mode::UntilDrained { start.commit_lsn } else { u64::MAX };
        let mut silent_since = Instant::now();

        while self.progress.lsn < end && !self.is_lock_wanted {
            if Instant::now() < self.linger_until {
                let _elapsed =
                    timeout_at(self.linger_until, self.reader.fill(self.setup.options.batch_size)).await;
            }
            let read = timeout_at(
                self.next_store_at,
                self.reader.next(self.setup.options.batch_size, Duration::ZERO),
            );
            let Some(read) = self.stop.run_until_cancelled(read).await else { break };
            match read {
                Ok(Ok(batch)) => {
                    self.handle(batch, sender).await?;
                    silent_since = Instant::now();
                }
                Ok(Err(error)) => {
                    self.leader.read_failed(&error, self.progress).await?;
                    // If the error recurs, each attempt would otherwise send the preceding rows again.
                    let _best_effort = self.store(&[]).await;
                    return Err(error);
                }
                Err(_elapsed) => {}
            }

            self.store_if_due().await?;
            if self.leader.is_slot_released() {
                if silent_since.elapsed() > LAST_MESSAGE_WAIT {
                    return Err(Error::StreamEnded);
                }
            } else if self.reopen_at.is_some_and(|time| time <= Instant::now()) {
                self.close().await?;
                self.reader = self.leader.open(&self.setup.direct_session()).await?;
                self.reopen_at = None;
                self.is_ready = false;
            }
        }

        self.close().await?;
        Ok(if self.is_lock_wanted { Ended::Yielded } else { Ended::Finished })
    }

    async fn handle(&mut self, batch: WalBatch<Inserted>, sender: &mut Sender<'_>) -> Result<(), Error> {
        let WalBatch { mut rows, upto, committed_at } = batch;
        rows.retain(|row| row.position() > self.progress.last_event);

        let mut unsent = Vec::new();
        if let Some(last) = rows.last() {
            self.linger_until = Instant::now() + MAX_LINGER.min(LINGER_PER_ROW * rows.len() as u32);
            let Some(Visibility { is_paused, stamp, .. }) = self.await_visible(&rows).await? else {
                return Ok(());
            };
            unsent = self.publish(&rows, stamp.filter(|_| !is_paused), sender).await?;
            self.progress.last_event = last.position();
        }

        let progress = &mut self.progress;
        if !self.is_ready && (!rows.is_empty() || upto > Some(progress.lsn)) {
            self.is_ready = true;
            self.setup.health.ready(health_part(self.setup));
        }
        progress.lsn = progress.lsn.max(upto.unwrap_or_default());
        progress.complete_at = committed_at.unwrap_or(progress.complete_at);
        if let Some(passed) = self.unpassed.take_if(|stored| stored.commit_lsn <= progress.lsn) {
            progress.complete_at = progress.complete_at.max(passed.stored_at);
        }

        if !unsent.is_empty() {
            self.store(&unsent).await?;
            self.setup.wake.wake();
            self.linger_until = Instant::now() + MAX_LINGER;
        }
        Ok(())
    }

    /// A commit is in the WAL before a synchronous standby has confirmed it, and a failover could still undo it.
    /// Returns `None` if the relay stops first.
    async fn await_visible(&mut self, rows: &[Inserted]) -> Result<Option<Visibility>, Error> {
        let started = Instant::now();
        while !self.stop.is_cancelled() {
            let found = self.leader.observe(rows).await?;
            if found.is_visible {
                return Ok(Some(found));
            }
            self.store_if_due().await?;
            sleep(MAX_POLL_INTERVAL.min(started.elapsed() / 4)).await;
        }
        Ok(None)
    }

    /// Maps and sends `rows`, and returns the events to spill. `stamp` is `None` while the outbox is paused.
    async fn publish(
        &mut self,
        rows: &[Inserted],
        stamp: Option<Stamp>,
        sender: &mut Sender<'_>,
    ) -> Result<Vec<SpillRow>, Error> {
        let mut sources = self.leader.decode(rows).await?;
        let mut events: Vec<Event> = sources.iter().map(|row| self.router.route(row)).collect();

        let may_wait =
            stamp.is_some() && sources.first().is_some_and(|row| row.position.commit_lsn >= self.spill_until);
        let Unsent { next_sendable, mut blocked, has_unknown_key } =
            self.await_spill(&events, may_wait).await?;
        for event in
            events.iter_mut().skip_while(|event| !has_unknown_key && event.aggregate_id != UNKNOWN_KEY)
        {
            if !blocked.contains(&event.aggregate_id) {
                UNKNOWN_KEY.clone_into(&mut event.aggregate_id);
            }
            blocked.insert(UNKNOWN_KEY.to_owned());
        }

        let mut may_send = next_sendable.is_none();
        while may_send && let Some(stamp) = &stamp {
            let is_acked = tokio::select! {
                biased;
                is_acked = sender.send(&events, blocked.clone(), stamp, &self.leader) => is_acked?,
                never = self.reader.gather(self.setup.options.batch_size) => match never {},
            };
            remove_acked(&mut events, &is_acked);
            remove_acked(&mut sources, &is_acked);

            // The spill would be just as slow, and would only add WAL.
            may_send = sender.is_slow() && is_acked.contains(&true) && !self.stop.is_cancelled();
            if may_send && !events.is_empty() {
                self.store_if_due().await?;
            }
        }
        events.into_iter().zip(&sources).map(|(event, source)| Ok(spilled::to_row(event, source)?)).collect()
    }

    /// Waits until the spill has no sendable row. Without this wait, new events would queue behind the
    /// spilled ones, and spilling would never end under load.
    async fn await_spill(&mut self, events: &[Event], may_wait: bool) -> Result<Unsent, Error> {
        let aggregates: Vec<&str> = events.iter().map(|event| event.aggregate_id.as_str()).collect();
        let started = Instant::now();
        let wal_end_before = self.wal_end;
        loop {
            let unsent = self.leader.unsent(&aggregates).await?;
            if unsent.next_sendable != self.next_sendable {
                self.next_sendable = unsent.next_sendable;
                self.spill_moved_at = Instant::now();
            }
            if unsent.next_sendable.is_none()
                || !may_wait
                || self.spill_moved_at.elapsed() > SPILL_STALL
                || self.stop.is_cancelled()
            {
                return Ok(unsent);
            }

            self.store_if_due().await?;
            if started.elapsed() > MAX_SPILL_WAIT {
                // The WAL's growth counts twice, because spilling writes its events again.
                self.spill_until = self.wal_end.min(self.progress.lsn + 2 * (self.wal_end - wal_end_before));
                return Ok(unsent);
            }
            sleep(MAX_POLL_INTERVAL.min(started.elapsed())).await;
        }
    }

    async fn store_if_due(&mut self) -> Result<(), Error> {
        if self.next_store_at <= Instant::now() {
            self.store(&[]).await?;
        }
        Ok(())
    }

    async fn store(&mut self, spilled: &[SpillRow]) -> Result<Checkpoint, Error> {
        let checkpoint = self.leader.store(self.progress, spilled).await?;
        self.next_store_at = Instant::now() + STORE_INTERVAL;
        self.wal_end = checkpoint.commit_lsn;
        self.unpassed.get_or_insert(checkpoint);

        self.confirm_replicated(checkpoint).await?;
        self.is_lock_wanted |= self.leader.is_lock_wanted().await?;
        if self.is_ready && self.leader.needs_reopening().await? {
            self.reopen_at = Some(Instant::now());
        }
        Ok(checkpoint)
    }

    /// Confirms `latest`, or else an earlier position that the standbys have received meanwhile.
    async fn confirm_replicated(&mut self, latest: Checkpoint) -> Result<(), Error> {
        let replicated = self.leader.replicated().await?;
        let mut safe = self.unreplicated.take_if(|stored| stored.commit_lsn <= replicated);
        if latest.commit_lsn <= replicated {
            safe = Some(latest);
        } else {
            self.unreplicated.get_or_insert(latest);
        }

        let Some(Checkpoint { lsn, .. }) = safe else { return Ok(()) };
        if !self.leader.may_be_synchronous() {
            self.reader.confirm(lsn);
        } else if lsn > self.confirmed {
            self.reopen_at.get_or_insert(Instant::now() + REOPEN_INTERVAL);
        }
        self.confirmed = lsn;
        Ok(())
    }

    /// Confirms the last position, because Debezium would send the unconfirmed events again after a return.
    async fn close(&mut self) -> Result<(), Error> {
        let last = self.store(&[]).await?;
        if self.leader.is_slot_released() {
            return Err(Error::StreamEnded);
        }

        let _confirmed = timeout(CLOSE_TIMEOUT, self.await_confirmed(last)).await;
        let _closed = timeout(CLOSE_TIMEOUT, self.reader.close()).await;

        if self.reopen_at.is_some() {
            self.leader.advance_slot(self.confirmed).await?;
        }
        Ok(())
    }

    async fn await_confirmed(&mut self, last: Checkpoint) -> Result<(), Error> {
        while self.confirmed < last.lsn {
            sleep(MAX_POLL_INTERVAL).await;
            self.confirm_replicated(last).await?;
        }
        while !self.leader.may_be_synchronous()
            && matches!(self.leader.slot().await?, SlotState::Usable { confirmed, .. } if confirmed < last.lsn)
        {
            sleep(MAX_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn remove_acked<T>(items: &mut Vec<T>, is_acked: &[bool]) {
    let mut acks = is_acked.iter();
    items.retain(|_| acks.next() != Some(&true));
}

pub(super) fn health_part(setup: &Setup) -> String {
    format!("stream of {}", setup.source.name)
}
