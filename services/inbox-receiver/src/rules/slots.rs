//! Shares the concurrent requests between new events and retries, and decides which key queue goes next.
//!
//! Retries own a quarter of the slots. They can borrow idle ones too, except for another quarter.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet, VecDeque},
    time::SystemTime,
};

use super::{
    Request, Ticket,
    key_queues::{KeyQueue, KeyQueues},
    retry::Priority,
    work::{QueueId, Slot},
};
use crate::event::{Event, KeyHash};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ByAge {
    priority: Priority,
    due_at: SystemTime,
    queue: QueueId,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ByAttempts {
    is_unrequested: bool,
    attempts: i32,
    due_at: Reverse<SystemTime>,
    queue: QueueId,
}

impl ByAge {
    fn of(id: QueueId, KeyQueue { run, .. }: &KeyQueue) -> Self {
        Self { priority: run.share.priority(), due_at: run.due_at, queue: id }
    }
}

impl ByAttempts {
    fn of(id: QueueId, KeyQueue { run, .. }: &KeyQueue) -> Self {
        Self {
            is_unrequested: run.share.priority() != Priority::Requested,
            attempts: run.history.attempts,
            due_at: Reverse(run.due_at),
            queue: id,
        }
    }
}

pub(crate) struct Slots {
    concurrency: usize,
    /// The number of requests in each kind of [`Slot`].
    in_use: [usize; 4],
    /// Lets `Newest` and `Overdue` alternate if they share one slot.
    was_newest_last: bool,
    /// The keys that have a request. It can outlast its key queue.
    busy_keys: HashSet<KeyHash>,

    /// The key queues that wait for a slot. Each retry is in both sets.
    ordinary: VecDeque<QueueId>,
    retries_by_age: BTreeSet<ByAge>,
    retries_by_attempts: BTreeSet<ByAttempts>,
}

impl Slots {
    pub(super) fn new(concurrency: usize) -> Self {
        Self {
            concurrency,
            in_use: [0; 4],
            was_newest_last: false,
            busy_keys: HashSet::new(),
            ordinary: VecDeque::new(),
            retries_by_age: BTreeSet::new(),
            retries_by_attempts: BTreeSet::new(),
        }
    }

    pub(crate) fn requests(&self) -> usize {
        self.in_use.iter().sum()
    }

    pub(crate) fn has_free(&self) -> bool {
        self.requests() < self.concurrency
    }

    /// Whether another key's new event would be posted at once.
    pub(super) fn has_idle(&self) -> bool {
        self.has_free() && self.ordinary.is_empty()
    }

    pub(super) fn is_busy(&self, event: &Event) -> bool {
        self.busy_keys.contains(&event.key_hash)
    }

    pub(super) fn enqueue(&mut self, id: QueueId, queue: &KeyQueue) {
        if queue.run.share.priority() == Priority::Ordinary {
            self.ordinary.push_back(id);
        } else {
            self.retries_by_age.insert(ByAge::of(id, queue));
            self.retries_by_attempts.insert(ByAttempts::of(id, queue));
        }
    }

    pub(super) fn forget_removed(&mut self, queues: &KeyQueues) {
        self.ordinary.retain(|id| queues.get(*id).is_some());
        self.retries_by_age.retain(|entry| queues.get(entry.queue).is_some());
        self.retries_by_attempts.retain(|entry| queues.get(entry.queue).is_some());
    }

    /// A slot must be free. Only ordinary events form batches, of up to `max_batch`.
    pub(super) fn take(
        &mut self,
        queues: &KeyQueues,
        max_batch: usize,
        is_probe: bool,
        add: &mut impl FnMut(&Event) -> bool,
    ) -> Option<Request> {
        let own_slot = self.free_retry_slot();
        // An event that has failed before is a poor probe. It must not keep taking the only slot either.
        let ahead_of_ordinary =
            if is_probe || self.concurrency == 1 { Priority::Requested } else { Priority::TimedOut };
        let borrowed_slot = (!is_probe && self.can_borrow()).then_some(Slot::Borrowed);

        let mut request = own_slot
            .and_then(|slot| self.take_retry(queues, slot, ahead_of_ordinary, add))
            .or_else(|| self.take_ordinary(queues, max_batch, add))
            .or_else(|| self.take_retry(queues, own_slot?, Priority::TimedOut, add))
            .or_else(|| self.take_retry(queues, borrowed_slot?, Priority::Retry, add))?;

        request.is_probe = is_probe;
        self.in_use[request.slot as usize] += 1;
        if let Slot::Newest | Slot::Overdue = request.slot {
            self.was_newest_last = request.slot == Slot::Newest;
        }
        Some(request)
    }

    pub(super) fn release(&mut self, request: &Request) {
        self.in_use[request.slot as usize] -= 1;
        for ticket in &request.tickets {
            self.busy_keys.remove(&ticket.event.key_hash);
        }
    }

    fn quarter(&self) -> usize {
        (self.concurrency / 4).max(1)
    }

    fn free_retry_slot(&self) -> Option<Slot> {
        let newest = self.in_use[Slot::Newest as usize];
        let overdue = self.in_use[Slot::Overdue as usize];
        let is_newest_next = newest < overdue || newest == overdue && !self.was_newest_last;

        (newest + overdue < self.quarter()).then_some(if is_newest_next {
            Slot::Newest
        } else {
            Slot::Overdue
        })
    }

    fn can_borrow(&self) -> bool {
        self.in_use[Slot::Borrowed as usize] + 2 * self.quarter() < self.concurrency
    }

    /// Takes a retry whose priority is `lowest` or higher.
    fn take_retry(
        &mut self,
        queues: &KeyQueues,
        slot: Slot,
        lowest: Priority,
        add: &mut impl FnMut(&Event) -> bool,
    ) -> Option<Request> {
        let is_free = |id: &QueueId| queues.get(*id).is_some_and(|queue| !self.is_busy(queue.first()));
        let id = if slot == Slot::Newest && lowest == Priority::TimedOut {
            self.retries_by_attempts.iter().map(|entry| entry.queue).find(is_free)?
        } else {
            let eligible = self.retries_by_age.iter().take_while(|entry| entry.priority <= lowest);
            eligible.map(|entry| entry.queue).find(is_free)?
        };

        let queue = queues.get(id)?;
        self.retries_by_age.remove(&ByAge::of(id, queue));
        self.retries_by_attempts.remove(&ByAttempts::of(id, queue));
        add(queue.first());
        Some(Request { tickets: vec![self.start(id, queue)], slot, is_split: false, is_probe: false })
    }

    /// Takes consecutive queues with the same limit, so that the rest of a failed batch is not mixed with new events.
    fn take_ordinary(
        &mut self,
        queues: &KeyQueues,
        max_batch: usize,
        add: &mut impl FnMut(&Event) -> bool,
    ) -> Option<Request> {
        let is_free = |id: &QueueId| queues.get(*id).is_some_and(|queue| !self.is_busy(queue.first()));
        let index = self.ordinary.iter().position(is_free)?;
        let limit = queues.get(self.ordinary[index])?.batch_limit();
        let size = max_batch.min(limit.unwrap_or(usize::MAX));

        let mut tickets = Vec::new();
        while tickets.len() < size
            && let Some(&id) = self.ordinary.get(index)
            && let Some(queue) = queues.get(id)
            && queue.batch_limit() == limit
            && !self.is_busy(queue.first())
            && add(queue.first())
        {
            self.ordinary.remove(index);
            tickets.push(self.start(id, queue));
        }
        Some(Request { tickets, slot: Slot::Ordinary, is_split: limit.is_some(), is_probe: false })
    }

    fn start(&mut self, id: QueueId, queue: &KeyQueue) -> Ticket {
        self.busy_keys.insert(queue.first().key_hash);
        Ticket { queue: id, event: queue.first().clone(), is_successor: false }
    }
}
