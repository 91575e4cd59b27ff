//! At-least-once polling, the default mode: which shards each worker of each replica tries to lock.
//!
//! * **At low load, one worker takes everything.** A replica that finds all the shards it wants locked stands by, and
//!   polls only every 200 ms. Each replica's first worker is its **lead**. The others are **helpers**, and sleep.
//! * **Under a backlog, every worker takes its own slice of the shards.** See [`replica`]. One worker can then fetch
//!   while another produces or marks.
//! * **If a poll finds that the oldest pending row has stopped moving, the worker takes whatever is unlocked.** That
//!   covers a replica that has died, and any disagreement about the slices.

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

/// This many pending rows are a backlog. With fewer, splitting them costs more than it saves.
const BACKLOG_ROWS: i64 = 1000;
/// How long the oldest pending row is left to another worker. A full batch can take 150 ms on a slow machine.
const TAKEOVER_AFTER: Duration = Duration::from_millis(200);
/// How often the lead announces its replica. It also polls then, even under a backlog.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// How long helpers may still hold shards after the lead last saw a backlog.
const BACKLOG_TAIL: Duration = Duration::from_secs(2);
/// After this many batches in a row, the next iteration expects rows too.
const STEADY_STREAK: u32 = 3;

/// Runs this replica's workers until `stop`, or until the outbox is drained if the setup asks for that.
pub(crate) async fn run(setup: &Setup, stop: &CancellationToken) -> Result<Report, Error> {
    // Small batches are meant for observing one batch at a time, as the lab does, so they get a single worker.
    let count =
        if setup.options.batch_size < BACKLOG_ROWS as usize { 1 } else { setup.source.workers.max(1) };
    let replica = Arc::new(Replica::new(&setup.source.name, count));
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
    /// Low load, and this worker takes every shard that has work.
    Active,
    /// Low load, and another replica is publishing. A standby holds no locks, so one replica always stays active.
    Standby,
    /// This worker takes its slice.
    Backlog,
}

pub(crate) struct Polling {
    replica: Arc<Replica>,
    /// This worker's position within the replica.
    index: usize,
    role: Role,
    state: State,
    may_stand_by: bool,
    /// The oldest pending row at the last poll.
    oldest_id: Option<i64>,
    /// When a poll first found that row to be the oldest.
    oldest_since: Instant,
    backlog_seen_at: Option<Instant>,
    /// When the lead next announces its replica and polls.
    poll_due: Instant,
    /// Whether one claim can lock every shard.
    may_lock_all: bool,
    /// How many iterations in a row have published rows.
    streak: u32,
    wake_ups: watch::Receiver<()>,
}

impl Polling {
    fn new(setup: &Setup, replica: Arc<Replica>, index: usize, role: Role) -> Self {
        // With a lower `max_shards`, the operator has asked replicas to work side by side.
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

    /// Returns the shards to lock if this worker expects rows. Locking them is then quicker than polling first.
    fn shards_without_poll(&self, truncated: bool, was_woken: bool) -> Option<Vec<i16>> {
        let expects_rows = was_woken || self.streak >= STEADY_STREAK;
        match (self.state, &self.role) {
            (State::Backlog, _) if truncated => Some(self.replica.slice(self.index)),
            // After a truncated batch, a poll decides whether this is a backlog.
            (State::Active, Role::Lead { .. }) if expects_rows && !truncated && self.may_lock_all => {
                Some((0..SHARDS).collect())
            }
            _ => None,
        }
    }

    /// A replica with a single worker.
    pub(crate) fn single(setup: &Setup) -> Self {
        let role = Role::Lead { call_helpers: watch::Sender::new(()) };
        Self::new(setup, Arc::new(Replica::new(&setup.source.name, 1)), 0, role)
    }
}

impl Strategy for Polling {
    async fn wait_until_needed(&mut self) -> bool {
        match (&mut self.role, self.state) {
            (_, State::Backlog) | (Role::Lead { .. }, State::Active) => {}
            (Role::Lead { .. }, State::Standby) => tokio::time::sleep(TAKEOVER_AFTER).await,
            // The channel closes when the lead has finished.
            (Role::Helper { calls }, _) => return calls.changed().await.is_ok(),
        }
        true
    }

    async fn connect_session(&mut self, setup: &Setup) -> Result<Session, outbox::Error> {
        let mut options = setup.options.session(&setup.source);
        // Heartbeats keep a live claim open, so the timeout can be shorter than a send. The default becomes 10 s.
        options.idle_in_transaction_timeout /= 3;
        Session::connect(&options).await
    }

    async fn choose(&mut self, session: &mut Session, truncated: bool) -> Result<Choice, outbox::Error> {
        let was_woken = self.wake_ups.borrow_and_update().has_changed();
        if matches!(self.role, Role::Lead { .. }) && self.poll_due <= Instant::now() {
            self.poll_due = Instant::now() + ANNOUNCE_INTERVAL;
            // While the lead fails, the other replicas take over this one's slice.
            if !self.replica.is_failing(self.index) {
                self.replica.announce(session).await?;
            }
        } else if let Some(shards) = self.shards_without_poll(truncated, was_woken) {
            return Ok(Choice::Claim(shards));
        }

        let pending = session.poll().await?;
        let oldest_moved = pending.oldest_id.is_some() && pending.oldest_id != self.oldest_id;
        // Rows do not move while the outbox is paused, and no worker is to blame.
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
        // A standby takes over when two polls in a row find the same oldest row.
        let leave_to_others =
            matches!(self.role, Role::Helper { .. }) || (self.state == State::Standby && oldest_moved);
        if leave_to_others && !pending.shards.is_empty() {
            return Ok(Choice::Skip(Turn::Elsewhere));
        }
        Ok(Choice::claim_or_idle(pending.shards))
    }

    fn claimed(&mut self, claim: &Claim<'_>) {
        if self.state != State::Backlog {
            // At the end of a backlog, the shards may be held by this replica's own helpers.
            let locked_by_other_replica =
                claim.is_shut_out() && self.backlog_seen_at.is_none_or(|seen| seen.elapsed() > BACKLOG_TAIL);
            self.state =
                if self.may_stand_by && locked_by_other_replica { State::Standby } else { State::Active };
        }
    }

    fn finished(&mut self, result: &Result<Turn, TurnError>) {
        self.replica.set_failing(self.index, result.is_err());
        let published = result.as_ref().map_or(0, |turn| turn.published());
        self.replica.count_published(published);
        self.streak = if published > 0 { self.streak.saturating_add(1) } else { 0 };
    }

    async fn leave(&mut self, session: &mut Session) -> Result<(), outbox::Error> {
        session.withdraw(self.replica.id).await
    }
}
