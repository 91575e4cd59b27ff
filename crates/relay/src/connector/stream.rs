//! The leader's loop: read, map, send, spill the rest, store the position, confirm.

use std::time::Duration;

use outbox::{
    Error, SlotState,
    internal::connector::{
        Checkpoint, Inserted, Leader, Progress, Reader, SpillRow, UNKNOWN_KEY, Unsent, WalBatch,
    },
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    event::{Event, Router},
    health_part,
    sender::Sender,
    spilled,
};
use crate::{Config, Mode};

const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Each row of a batch delays the next batch by this time, unless that batch is full. Small batches cost more per row,
/// so a busy stream sends fewer of them, and leaves the CPU to the writers. A quiet stream is not delayed.
const LINGER_PER_ROW: Duration = Duration::from_micros(300);
const MAX_LINGER: Duration = Duration::from_millis(15);
/// The stream waits while the spill drains. If the spill makes no progress for this long, new events spill too.
const SPILL_STALL: Duration = Duration::from_secs(2);
/// The longest pause between two queries while the stream waits.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time limit for confirming the last position, and again for closing the replication connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Stream<'a> {
    setup: &'a Config,
    router: &'a dyn Router,
    leader: Leader,
    reader: Reader,
    stop: &'a CancellationToken,
    progress: Progress,
    next_store_at: Instant,
    /// A stored position that waits until the stream has passed the commit that stored it. A failover could otherwise
    /// keep the advanced slot, and lose that commit with its spilled events.
    unconfirmed: Option<Checkpoint>,
    /// The last value of [`Unsent::next_sendable`], and when it changed.
    next_sendable: Option<i64>,
    spill_moved_at: Instant,
    /// The next batch collects rows until this time.
    linger_until: Instant,
}

impl<'a> Stream<'a> {
    pub(super) fn new(
        setup: &'a Config,
        router: &'a dyn Router,
        leader: Leader,
        reader: Reader,
        stop: &'a CancellationToken,
    ) -> Self {
        Self {
            progress: leader.progress(),
            setup,
            router,
            leader,
            reader,
            stop,
            next_store_at: Instant::now(),
            unconfirmed: None,
            next_sendable: None,
            spill_moved_at: Instant::now(),
            linger_until: Instant::now(),
        }
    }

    pub(super) async fn run(mut self, sender: &mut Sender<'_>) -> Result<(), Error> {
        let start = self.store(&[]).await?;
        let end = if self.setup.mode == Mode::UntilDrained { start.commit_lsn } else { u64::MAX };
        while self.progress.lsn < end {
            if Instant::now() < self.linger_until {
                let _elapsed =
                    timeout_at(self.linger_until, self.reader.fill(self.setup.options.batch_size)).await;
            }
            let read = timeout_at(
                self.next_store_at,
                self.reader.next(self.setup.options.batch_size, Duration::ZERO),
            );
            let Some(read) = self.stop.run_until_cancelled(read).await else { break };
            if let Ok(batch) = read {
                self.handle(batch?, sender).await?;
            }
            if self.next_store_at <= Instant::now() {
                self.store(&[]).await?;
            }
        }
        // Debezium would send the unconfirmed events again after a return.
        let last = self.store(&[]).await?;
        let _confirmed = timeout(CLOSE_TIMEOUT, self.confirm_last(last)).await;
        let _closed = timeout(CLOSE_TIMEOUT, self.reader.close()).await;
        Ok(())
    }

    async fn handle(&mut self, batch: WalBatch<Inserted>, sender: &mut Sender<'_>) -> Result<(), Error> {
        let WalBatch { mut rows, upto, committed_at } = batch;
        rows.retain(|row| row.position() > self.progress.last_event);
        if let Some(last) = rows.last() {
            self.linger_until = Instant::now() + MAX_LINGER.min(LINGER_PER_ROW * rows.len() as u32);
            let Some(is_paused) = self.stop.run_until_cancelled(self.await_visible(&rows)).await else {
                return Ok(());
            };
            let unsent = self.publish(&rows, is_paused?, sender).await?;
            self.progress.last_event = last.position();
            if !unsent.is_empty() {
                self.store(&unsent).await?;
                self.setup.wake.wake();
                self.linger_until = Instant::now() + MAX_LINGER;
            }
        }
        let progress = &mut self.progress;
        progress.lsn = progress.lsn.max(upto.unwrap_or_default());
        progress.complete_at = committed_at.unwrap_or(progress.complete_at);
        if let Some(passed) = self.unconfirmed.take_if(|stored| stored.commit_lsn <= progress.lsn) {
            self.reader.confirm(passed.lsn);
            progress.complete_at = progress.complete_at.max(passed.stored_at);
            self.setup.health.ready(health_part(self.setup));
        }
        Ok(())
    }

    /// A commit is in the WAL before a synchronous standby has confirmed it, and a failover could still undo it.
    /// Returns whether the outbox is paused.
    async fn await_visible(&self, rows: &[Inserted]) -> Result<bool, Error> {
        let started = Instant::now();
        loop {
            let found = self.leader.observe(rows).await?;
            if found.is_visible {
                return Ok(found.is_paused);
            }
            sleep(MAX_POLL_INTERVAL.min(started.elapsed() / 4)).await;
        }
    }

    /// Maps and sends `rows`, and returns the events to spill.
    async fn publish(
        &mut self,
        rows: &[Inserted],
        is_paused: bool,
        sender: &mut Sender<'_>,
    ) -> Result<Vec<SpillRow>, Error> {
        let mut sources = Vec::with_capacity(rows.len());
        for row in rows {
            sources.extend(self.leader.decode(row).await?);
        }
        let mut events: Vec<Event> = sources.iter().map(|row| self.router.route(row)).collect();

        let Unsent { next_sendable, mut blocked, has_unknown_key } = self.await_spill(&events).await?;
        for event in
            events.iter_mut().skip_while(|event| !has_unknown_key && event.aggregate_id != UNKNOWN_KEY)
        {
            if !blocked.contains(&event.aggregate_id) {
                UNKNOWN_KEY.clone_into(&mut event.aggregate_id);
            }
            blocked.insert(UNKNOWN_KEY.to_owned());
        }
        let is_acked = if is_paused || next_sendable.is_some() {
            vec![false; events.len()]
        } else {
            tokio::select! {
                biased;
                is_acked = sender.send(&events, blocked) => is_acked,
                never = self.reader.gather(self.setup.options.batch_size) => match never {},
            }
        };
        let unsent = events.into_iter().enumerate().filter(|(position, _)| !is_acked[*position]);
        unsent.map(|(position, event)| Ok(spilled::to_row(event, &sources[position])?)).collect()
    }

    /// Waits until the spill has no sendable row, or has stalled. Without this wait, new events would queue behind the
    /// spilled ones, and spilling would never end under load.
    async fn await_spill(&mut self, events: &[Event]) -> Result<Unsent, Error> {
        let aggregates: Vec<&str> = events.iter().map(|event| event.aggregate_id.as_str()).collect();
        let started = Instant::now();
        loop {
            let unsent = self.leader.unsent(&aggregates).await?;
            if unsent.next_sendable != self.next_sendable {
                self.next_sendable = unsent.next_sendable;
                self.spill_moved_at = Instant::now();
            }
            if unsent.next_sendable.is_none()
                || self.spill_moved_at.elapsed() > SPILL_STALL
                || self.stop.is_cancelled()
            {
                return Ok(unsent);
            }
            sleep(MAX_POLL_INTERVAL.min(started.elapsed())).await;
        }
    }

    async fn store(&mut self, spilled: &[SpillRow]) -> Result<Checkpoint, Error> {
        let checkpoint = self.leader.store(self.progress, spilled).await?;
        self.next_store_at = Instant::now() + STORE_INTERVAL;
        self.unconfirmed.get_or_insert(checkpoint);
        Ok(checkpoint)
    }

    /// The rows that this reads come after the stored position, so the next stream gets them again.
    async fn confirm_last(&mut self, last: Checkpoint) -> Result<(), Error> {
        while self.reader.next(self.setup.options.batch_size, Duration::ZERO).await?.upto
            < Some(last.commit_lsn)
        {}
        self.reader.confirm(last.lsn);
        while matches!(self.leader.slot().await?, SlotState::Usable { confirmed, .. } if confirmed < last.lsn)
        {
            sleep(MAX_POLL_INTERVAL).await;
        }
        Ok(())
    }
}
