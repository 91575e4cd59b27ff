//! At-least-once polling, the default mode. This module decides which shards each worker of each replica tries to lock.
//!
//! * **At low load, one worker claims all shards.** Each replica's first worker is its **lead**. The other workers are
//!   **helpers**, which sleep at low load. If another replica has locked all the shards that the lead wants, the lead
//!   stands by, and polls only every 200 ms.
//! * **Under a backlog, every worker claims its own slice of the shards.** See [`replica`]. One worker can then fetch
//!   while another produces or marks.
//! * **If the oldest pending row stays the same for 200 ms, a worker claims any unlocked shard with pending rows.**
//!   Rows are therefore published even if a replica has died, or if replicas disagree about the slices.

mod replica;

use std::{sync::Arc, time::Duration};

use outbox::{Claim, SHARDS, Session};
use tokio::{sync::watch, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Report, Setup, Turn, TurnError,
    publish::{self, Choice, Strategy, Worker},
};
use replica::Replica;

/// The minimum number of pending rows that counts as a backlog. With fewer, dividing the shards among workers costs
/// more than it saves.
const BACKLOG_ROWS: i64 = 1000;
/// How long the oldest pending row may stay unpublished before a worker takes over shards from other workers. This must
/// exceed the duration of a full batch, which can be 150 ms on a slow machine.
const TAKEOVER_AFTER: Duration = Duration::from_millis(200);
/// How often the lead worker (the replica's first worker) records in `outbox_replicas` that its replica is alive. The
/// worker also polls the table at this interval, even under a backlog.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// After the lead worker last saw a backlog, this replica's helpers may still hold shard locks for this long.
const BACKLOG_TAIL: Duration = Duration::from_secs(2);
/// After this many iterations in a row have published rows, the worker expects more rows and claims without polling
/// first.
const STEADY_STREAK: u32 = 3;

/// Runs this replica's workers until `stop` is cancelled. In `Mode::UntilDrained`, this also returns once the outbox is
/// drained.
pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Result<Report, Error> {
    // Use a single worker if `batch_size` is below `BACKLOG_ROWS`. Such a small batch size is meant for observing one
    // batch at a time, as the tutorial in `docs/shop/lab.md` does.
    let count =
        if setup.options.batch_size < BACKLOG_ROWS as usize { 1 } else { setup.source.workers.max(1) };
    let replica = Arc::new(Replica::new(setup, count));
    let (call_helpers, calls) = watch::channel(());
    let roles = std::iter::once(Role::Lead { call_helpers })
        .chain(std::iter::repeat_with(|| Role::Helper { calls: calls.clone() }));
    let mut workers = JoinSet::new();
    for (index, role) in (0..count).zip(roles) {
        let strategy = Polling::new(setup, Arc::clone(&replica), index, role);
        workers.spawn(Worker::new(setup.clone(), strategy).run(stop.clone()));
    }
    publish::join(workers).await
}

enum Role {
    Lead { call_helpers: watch::Sender<()> },
    Helper { calls: watch::Receiver<()> },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The load is low, and this worker claims every shard that has pending rows.
    Active,
    /// The load is low, and another replica is publishing. A replica stands by only when it finds the shards locked. A
    /// standby holds no locks, so it cannot make the last active replica stand by too.
    Standby,
    /// There is a backlog, and this worker claims only its own slice of the shards.
    Backlog,
}

pub(crate) struct Polling {
    replica: Arc<Replica>,
    /// This worker's position within the replica.
    index: usize,
    role: Role,
    state: State,
    may_stand_by: bool,
    /// The id of the oldest pending row at the last poll.
    oldest_id: Option<i64>,
    /// The time of the first poll that returned the current `oldest_id`.
    oldest_since: Instant,
    backlog_seen_at: Option<Instant>,
    /// The time at which the lead worker must next poll the table and record in `outbox_replicas` that its replica is
    /// alive.
    poll_due: Instant,
    /// Whether the worker may skip the poll and try to lock all 64 shards. This requires a `max_shards` of 64 and a
    /// `batch_size` of at least `BACKLOG_ROWS`.
    may_lock_all: bool,
    /// How many iterations in a row have published rows.
    streak: u32,
    wake_ups: watch::Receiver<()>,
}

impl Polling {
    fn new(setup: &Setup, replica: Arc<Replica>, index: usize, role: Role) -> Self {
        // Never stand by if `max_shards` is below 64. With that setting, the operator wants replicas to publish in
        // parallel.
        let may_stand_by = setup.source.stands_by && setup.options.max_shards >= SHARDS as usize;
        Self {
            replica,
            index,
            role,
            state: State::Active,
            may_stand_by,
            oldest_id: None,
            oldest_since: Instant::now(),
            backlog_seen_at: None,
            poll_due: Instant::now(),
            may_lock_all: setup.options.max_shards >= SHARDS as usize
                && setup.options.batch_size >= BACKLOG_ROWS as usize,
            streak: 0,
            wake_ups: setup.wake.subscribe(),
        }
    }

    /// Returns the shards to lock without polling first, or `None` if a poll is needed. When the worker expects pending
    /// rows, skipping the poll is quicker.
    fn shards_without_poll(&self, truncated: bool, was_woken: bool) -> Option<Vec<i16>> {
        let expects_rows = was_woken || self.streak >= STEADY_STREAK;
        match (self.state, &self.role) {
            (State::Backlog, _) if truncated => Some(self.replica.slice(self.index)),
            // Skip the poll only if the last fetch stayed below its limit (`!truncated`). A full fetch may mean a
            // backlog, which only a poll detects.
            (State::Active, Role::Lead { .. }) if expects_rows && !truncated && self.may_lock_all => {
                Some((0..SHARDS).collect())
            }
            _ => None,
        }
    }

    /// Creates the strategy for a replica that has a single worker.
    pub(crate) fn single(setup: &Setup) -> Self {
        let role = Role::Lead { call_helpers: watch::Sender::new(()) };
        Self::new(setup, Arc::new(Replica::new(setup, 1)), 0, role)
    }
}

impl Strategy for Polling {
    const BORROWS: bool = true;

    async fn wait_until_needed(&mut self) -> bool {
        match (&mut self.role, self.state) {
            (_, State::Backlog) | (Role::Lead { .. }, State::Active) => {}
            (Role::Lead { .. }, State::Standby) => tokio::time::sleep(TAKEOVER_AFTER).await,
            // The other workers sleep until the first worker (the lead) finds a backlog. The channel closes when the
            // lead has stopped.
            (Role::Helper { calls }, _) => return calls.changed().await.is_ok(),
        }
        true
    }

    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        let mut options = setup.options.session(&setup.source);
        // Cut `idle_in_transaction_session_timeout` to a third, which gives 10 s by default, so that a frozen publisher
        // loses its shard locks sooner. A slow Kafka send does not trigger this timeout, because the worker sends
        // heartbeats to Postgres while it waits for Kafka.
        options.idle_in_transaction_timeout /= 3;
        match setup.database.is_shared {
            true => Session::connect_shared(&options).await,
            false if setup.connector.is_some() => Ok(Session::connect(&options).await?.of_connector()),
            false => Session::connect(&options).await,
        }
    }

    async fn choose(&mut self, session: &mut Session, truncated: bool) -> Result<Choice, outbox::Error> {
        let was_woken = self.wake_ups.borrow_and_update().has_changed();
        if matches!(self.role, Role::Lead { .. }) && self.poll_due <= Instant::now() {
            self.poll_due = Instant::now() + ANNOUNCE_INTERVAL;
            // While the lead worker is failing, stop recording this replica as alive. The other replicas then take over
            // this replica's shards.
            if !self.replica.is_failing(self.index) {
                self.replica.announce(session).await?;
            }
        } else if let Some(shards) = self.shards_without_poll(truncated, was_woken) {
            return Ok(Choice::Claim(shards));
        }

        let pending = session.poll().await?;
        let oldest_moved = pending.oldest_id.is_some() && pending.oldest_id != self.oldest_id;
        // Restart the `TAKEOVER_AFTER` timer if the oldest row has changed, or if no shard can be claimed. No shard can
        // be claimed while an operator has paused the outbox. The oldest row then stays the same, although no worker is
        // stuck.
        if oldest_moved || pending.shards.is_empty() {
            (self.oldest_id, self.oldest_since) = (pending.oldest_id, Instant::now());
        }
        if pending.backlog >= BACKLOG_ROWS && !pending.shards.is_empty() {
            self.state = State::Backlog;
            self.backlog_seen_at = Some(Instant::now());
            if let Role::Lead { call_helpers } = &self.role {
                call_helpers.send_replace(());
            }
            let stuck = self.oldest_since.elapsed() >= TAKEOVER_AFTER;
            return Ok(Choice::Claim(if stuck { pending.shards } else { self.replica.slice(self.index) }));
        }

        if self.state == State::Backlog {
            self.state = State::Active;
        }
        // A standby leaves the rows to the active replica as long as the oldest pending row keeps changing. It takes
        // over when two polls in a row find the same oldest row.
        let leave_to_others =
            matches!(self.role, Role::Helper { .. }) || (self.state == State::Standby && oldest_moved);
        if leave_to_others && !pending.shards.is_empty() {
            return Ok(Choice::Skip(Turn::Elsewhere));
        }
        Ok(Choice::claim_or_idle(pending.shards))
    }

    fn claimed(&mut self, claim: &Claim<'_>) {
        if self.state != State::Backlog {
            // Do not stand by until `BACKLOG_TAIL` has passed since the last backlog. Before that, the shard locks may
            // belong to this replica's own workers and not to another replica.
            let locked_by_other_replica =
                claim.is_shut_out() && self.backlog_seen_at.is_none_or(|seen| seen.elapsed() > BACKLOG_TAIL);
            self.state =
                if self.may_stand_by && locked_by_other_replica { State::Standby } else { State::Active };
        }
    }

    fn finished(&mut self, result: &Result<Turn, TurnError>) {
        self.replica.set_failing(self.index, result.is_err());
        let published = result.as_ref().map_or(0, |turn| turn.published());
        self.streak = if published > 0 { self.streak.saturating_add(1) } else { 0 };
    }

    fn may_sleep(&self) -> bool {
        // Only the lead sleeps until new rows arrive. A helper waits until the lead finds a backlog.
        matches!(self.role, Role::Lead { .. })
    }

    async fn leave(&mut self, session: &mut Session) -> Result<(), outbox::Error> {
        session.withdraw(self.replica.id).await
    }
}
