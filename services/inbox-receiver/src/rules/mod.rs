//! The delivery rules, as a state machine without I/O. `docs/design/receiver.md` explains them.
//!
//! A **key queue** holds consecutive events of one key, either from Kafka or from `inbox_waiting`. Its first event
//! takes these steps:
//!
//! 1. A **check** reads whether the event is in the inbox, or is held back by a predecessor.
//! 2. The event is posted, alone or with the first events of other key queues.
//! 3. Another check finds its id, and the key queue's next event starts. Otherwise [`retry`] decides what follows.
//!    The same query checks the next event, which saves a busy key one round trip in two.
//!
//! A key queue is stored, and leaves memory, if it cannot continue or if it [starves](starvation) other keys.
//!
//! The caller takes work from the `take_` methods, and passes the results back. It must run checks and [`Changes`]
//! one at a time, and revoke all partitions if one of those fails.

mod batch_size;
mod carryover;
pub(crate) mod gate;
mod key_queues;
mod outage;
pub(crate) mod position;
#[cfg(test)]
mod progress_tests;
pub(crate) mod retry;
mod slots;
mod starvation;
#[cfg(test)]
mod tests;
mod window;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem::take,
    sync::Arc,
    time::{Duration, Instant},
};

use messaging::producer::Ack;

use crate::event::{Event, Partition};
use batch_size::BatchSize;
use carryover::{Carryover, Failed};
pub(crate) use key_queues::Size;
use key_queues::{Answered, KeyQueues};
use outage::HandlerState;
use retry::{Answer, Failure, MAX_OVERLOAD_DELAY, Outcome, Policy, Priority, Schedule, Verdict};
use slots::Slots;
use starvation::Starvation;
pub(crate) use work::{Changes, DeadLetter, Request, Run, Share, Standing, Tally, Ticket, Waiting};
use work::{QueueId, Slot};

const MAX_CHECKS: usize = 1_000;
/// How long an id may take to appear after a 2xx. Some frameworks commit after they have responded.
const PROOF_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct Delivery {
    policy: Policy,
    pub(crate) queues: KeyQueues,
    pending: Pending,
    pub(crate) slots: Slots,
    pub(crate) batch_size: BatchSize,
    pub(crate) handler: HandlerState,
    pub(crate) starvation: Starvation,
    carryover: Carryover,
    pub(crate) tally: Tally,
}

/// The work that is not a request. A key queue is in one of these collections, unless it waits for a slot or the
/// caller has its ticket.
#[derive(Default)]
struct Pending {
    checks: VecDeque<QueueId>,
    delayed_checks: BTreeSet<(Instant, QueueId)>,
    dead_letters: Vec<QueueId>,
    to_store: BTreeMap<QueueId, Schedule>,
    /// The applied waiting events.
    to_delete: Vec<Arc<Event>>,
    /// Whether one of those was the last of its key queue, so that its key waits for the next load.
    has_finished_run: bool,
}

impl Delivery {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            queues: KeyQueues::default(),
            pending: Pending::default(),
            slots: Slots::new(policy.concurrency),
            batch_size: BatchSize::new(policy.max_batch),
            handler: HandlerState::default(),
            starvation: Starvation::default(),
            carryover: Carryover::default(),
            tally: Tally::default(),
        }
    }

    pub(crate) fn assign(&mut self, partition: Partition, offset: i64) {
        self.queues.assign(partition, offset);
    }

    /// Forgets the partition's key queues. Later results for them are ignored.
    pub(crate) fn revoke(&mut self, partition: &Partition) {
        // After a restore, these row ids can belong to other events.
        self.pending.to_delete.clear();

        for Run { history, events, .. } in self.queues.revoke(partition) {
            if let Some(id) = events[0].id
                && (history.may_commit || self.slots.is_busy(&events[0]))
            {
                self.carryover.add_interrupted(id);
            }
        }
        self.slots.forget_removed(&self.queues);
    }

    /// Adds a record from Kafka. Its offset must not be below the window's `next_offset`.
    pub(crate) fn receive(&mut self, partition: &Partition, event: Event) {
        self.pending.checks.extend(self.queues.receive(partition, event));
    }

    /// Passes offsets that have no record, such as those of transaction markers.
    pub(crate) fn skip_to(&mut self, partition: &Partition, offset: i64) {
        self.queues.skip_to(partition, offset);
    }

    pub(crate) fn load(&mut self, run: Run) {
        self.pending.checks.extend(self.queues.insert(run));
    }

    /// Ends the delays that are over. Returns the end of the next one.
    pub(crate) fn advance_time(&mut self, now: Instant) -> Option<Instant> {
        self.handler.expire(now);
        while let Some(&(until, id)) = self.pending.delayed_checks.first() {
            if until > now {
                return Some(until);
            }
            self.pending.delayed_checks.pop_first();
            self.pending.checks.push_back(id);
        }
        None
    }

    /// Call this before each wait, once the requests are taken. A slow key holds its partition's offset back, so it can
    /// also keep a [`gate`] closed.
    pub(crate) fn watch_starvation(&mut self, has_closed_gate: bool, now: Instant) {
        let cannot_read = self.queues.is_full() || has_closed_gate;
        let is_blocked = cannot_read && self.slots.has_idle() && !self.handler.is_down();
        self.starvation.observe(is_blocked, now);
    }

    pub(crate) fn has_checks(&self) -> bool {
        !self.pending.checks.is_empty()
    }

    /// The caller must pass all results to [`Self::checked`] at once, and in this order.
    pub(crate) fn take_checks(&mut self) -> Vec<Ticket> {
        let count = self.pending.checks.len().min(MAX_CHECKS);
        let ids = Vec::from_iter(self.pending.checks.drain(..count));
        ids.into_iter().flat_map(|id| [self.ticket(id), self.successor_ticket(id)]).flatten().collect()
    }

    pub(crate) fn checked(&mut self, ticket: Ticket, standing: Standing, now: Instant) {
        let Ticket { queue: id, event, is_successor } = ticket;
        let Some(queue) = self.queues.get_mut(id) else { return };
        if is_successor {
            if !Arc::ptr_eq(queue.first(), &event) || self.pending.checks.back() != Some(&id) {
                return;
            }
            self.pending.checks.pop_back();
        }

        queue.run.history.may_commit |= event.id.is_some_and(|id| self.carryover.take_interrupted(id));
        if let Some(failed) = event.id.and_then(|id| self.carryover.take_unsaved(id))
            && standing == Standing::Open
        {
            queue.run.history = failed.history;
            self.pending.to_store.insert(id, failed.schedule);
            return;
        }

        match (standing, queue.answered.take()) {
            (Standing::Applied, answered) => self.finish_first(id, answered.is_some()),
            (Standing::Held, _) => self.follow(id, Verdict::Store(Schedule::AfterPredecessors), now),
            (Standing::Open, None) => self.post_or_store(id),
            (Standing::Open, Some(answered)) => self.judge(id, answered, now),
        }
    }

    /// A starving key queue is stored between two requests, and whole. The database would release a stored tail at
    /// once, because it does not know the events in memory.
    fn post_or_store(&mut self, id: QueueId) {
        let Some(queue) = self.queues.get(id) else { return };
        if self.starvation.is_severe() && queue.run.history.attempts == 0 && self.queues.is_longest(id) {
            self.starvation.record_stored_queue();
            self.pending.to_store.insert(id, Schedule::AfterPredecessors);
        } else {
            self.slots.enqueue(id, queue);
        }
    }

    /// Continues a key queue whose first event has an answer, but is not in the inbox.
    fn judge(&mut self, id: QueueId, answered: Answered, now: Instant) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let waited = now - answered.at;
        if answered.answer.outcome == Outcome::Success && waited < PROOF_WAIT {
            queue.answered = Some(answered);
            self.follow(id, Verdict::RetryAfter(waited.min(PROOF_WAIT - waited)), now);
        } else if answered.events > 1 {
            self.retry_without_blame(id, &answered);
        } else {
            let answer = Arc::unwrap_or_clone(answered.answer);
            let verdict = queue.run.history.record(answer, answered.is_probe, &self.policy);
            self.follow(id, verdict, now);
        }
    }

    /// Continues a key queue whose first event was in a failed batch.
    fn retry_without_blame(&mut self, id: QueueId, batch: &Answered) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let outcome = batch.answer.outcome;
        // The batch may still lock its ids, so their retries could block all ordinary slots.
        if matches!(outcome, Outcome::TimedOut | Outcome::Success) {
            queue.run.history.is_unproved |= outcome == Outcome::Success;
            let schedule = Schedule::After { delay: Duration::ZERO, priority: Priority::TimedOut };
            self.pending.to_store.insert(id, schedule);
            return;
        }

        queue.split_size = Some(match outcome.failure() {
            // No batch is posted during an outage. A second refusal therefore suggests that one event is the cause.
            Some(Failure::Unavailable) if queue.split_size.is_none() => batch.events,
            // Each half would fail slowly again, and two events are enough for a deadlock.
            _ if batch.answer.is_slow_failure() => 1,
            _ => batch.events.div_ceil(2),
        });
        self.slots.enqueue(id, queue);
    }

    fn follow(&mut self, id: QueueId, verdict: Verdict, now: Instant) {
        match verdict {
            Verdict::RetryAfter(delay) => self.pending.delayed_checks.extend([(now + delay, id)]),
            Verdict::Store(schedule) => self.pending.to_store.extend([(id, schedule)]),
            Verdict::DeadLetter => self.pending.dead_letters.push(id),
        }
    }

    fn finish_first(&mut self, id: QueueId, is_answered: bool) {
        let Some(queue) = self.queues.get(id) else { return };
        match queue.run.history.attempts > 0 || is_answered {
            true => self.tally.applied += 1,
            false => self.tally.duplicates += 1,
        }
        self.starvation.record_applied();

        let waiting_event = queue.first().row.map(|_| queue.first().clone());
        if self.queues.advance(id) {
            self.pending.checks.push_back(id);
        } else {
            self.pending.has_finished_run |= waiting_event.is_some();
        }
        self.pending.to_delete.extend(waiting_event);
    }

    /// `add` gets one event at a time, and returns false if the request has no room for it. It must accept the first.
    pub(crate) fn take_request(
        &mut self,
        now: Instant,
        mut add: impl FnMut(&Event) -> bool,
    ) -> Option<Request> {
        if !self.slots.has_free() || !self.handler.allows_request(now) {
            return None;
        }

        let is_probe = self.handler.is_down();
        let max_batch = if is_probe { 1 } else { self.batch_size.next_limit(now) };
        let request = self.slots.take(&self.queues, max_batch, is_probe, &mut add)?;

        self.batch_size.start_request(request.tickets.len());
        self.handler.start_request(now);
        Some(request)
    }

    pub(crate) fn answered(&mut self, request: Request, answer: Answer, now: Instant) {
        self.slots.release(&request);
        let Request { tickets, slot, is_split, is_probe } = request;
        let events = tickets.len();
        let outcome = answer.outcome;
        self.batch_size.record(&answer, events, is_split, now);

        let answer = Arc::new(answer);
        let is_blameless =
            events > 1 && matches!(outcome.failure(), Some(Failure::Rejected | Failure::Failing));
        for Ticket { queue: id, event, .. } in tickets {
            if !is_blameless {
                self.handler.record(outcome, event.key_hash, slot != Slot::Ordinary, now);
            }

            let Some(queue) = self.queues.get_mut(id) else { continue };
            queue.run.history.may_commit |= outcome.may_commit();
            queue.answered = (outcome != Outcome::Unreachable).then(|| Answered {
                answer: answer.clone(),
                events,
                at: now,
                is_probe,
            });
            self.pending.checks.push_back(id);
        }
        if self.handler.is_down() {
            self.handler.refusal = answer.reason.to_string();
        }
    }

    pub(crate) fn take_dead_letters(&mut self) -> Vec<DeadLetter> {
        let ids = take(&mut self.pending.dead_letters);
        let dead_letter = |id| {
            let reason = self.queues.get(id)?.run.history.error.clone();
            Some(DeadLetter { ticket: self.ticket(id)?, reason })
        };
        ids.into_iter().filter_map(dead_letter).collect()
    }

    /// An event is parked only with an acknowledged dead letter. Without one, it is posted again later.
    pub(crate) fn dead_lettered(&mut self, ticket: &Ticket, ack: Option<Ack>) {
        let Some(queue) = self.queues.get_mut(ticket.queue) else { return };
        let history = &mut queue.run.history;

        let mut schedule = Schedule::Parked { dead_letter: ack };
        if ack.is_none() {
            history.failure = Some(Failure::DeadLetter);
            schedule = Schedule::After {
                delay: history.doubled_delay(MAX_OVERLOAD_DELAY),
                priority: Priority::Retry,
            };
        }
        self.pending.to_store.insert(ticket.queue, schedule);
    }

    /// Adds each event whose request may still commit to the next changes. Only [`Self::take_changes`] may follow.
    pub(crate) fn store_uncertain(&mut self) {
        let schedule = Schedule::After { delay: Duration::ZERO, priority: Priority::TimedOut };
        for id in self.queues.uncertain() {
            self.pending.to_store.entry(id).or_insert(schedule);
        }
    }

    /// Whether events are waiting for the next transaction.
    pub(crate) fn has_urgent_changes(&self) -> bool {
        self.pending.has_finished_run || self.queues.is_full() && !self.pending.to_store.is_empty()
    }

    /// From this call on, the changes count as committed.
    pub(crate) fn take_changes(&mut self) -> Changes {
        let mut changes = Changes { applied: take(&mut self.pending.to_delete), ..Changes::default() };
        self.pending.has_finished_run = false;
        self.carryover.start_save();

        for (id, schedule) in take(&mut self.pending.to_store) {
            if let Some(run) = self.queues.remove(id) {
                self.store(run, schedule, &mut changes.waiting);
            }
        }
        self.queues.advance_offsets(&mut changes);
        changes
    }

    /// `schedule` applies to the first event.
    fn store(&mut self, run: Run, mut schedule: Schedule, waiting: &mut Vec<Waiting>) {
        let Run { mut history, mut events, .. } = run;
        if events[0].row.is_some() {
            events.truncate(1);
        }
        if let Some(id) = events[0].id.filter(|_| history.failure.is_some()) {
            self.carryover.add_to_save(id, Failed { history: history.clone(), schedule });
        }

        for event in events {
            let is_parked = matches!(schedule, Schedule::Parked { .. });
            let holds_key = !is_parked || self.policy.dead_letters_hold_keys || history.may_commit;
            let is_queued = history.failure.is_none() && schedule == Schedule::AfterPredecessors;
            self.tally.held += u64::from(is_queued && event.row.is_none());

            waiting.push(Waiting { event, history: take(&mut history), schedule, holds_key });
            schedule = Schedule::AfterPredecessors;
        }
    }

    /// The caller must also revoke all partitions.
    pub(crate) fn changes_failed(&mut self) {
        self.carryover.fail_save();
    }

    fn ticket(&self, id: QueueId) -> Option<Ticket> {
        Some(Ticket { queue: id, event: self.queues.get(id)?.first().clone(), is_successor: false })
    }

    fn successor_ticket(&self, id: QueueId) -> Option<Ticket> {
        let queue = self.queues.get(id)?;
        queue.answered.as_ref().filter(|answered| answered.answer.outcome == Outcome::Success)?;
        Some(Ticket { queue: id, event: queue.run.events.get(1)?.clone(), is_successor: true })
    }
}
