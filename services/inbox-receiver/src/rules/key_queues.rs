//! The events in memory, and the limits on their number and size.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Instant, UNIX_EPOCH},
};

use messaging::TopicPartition;

use super::{
    Changes, Run, Share,
    retry::{Answer, History, Priority},
    window::Window,
    work::QueueId,
};
use crate::event::{Event, KeyHash, Partition};

/// The limit for unfinished records from Kafka.
pub(crate) const WINDOW: Size = Size { events: 5_000, bytes: 8 << 20 };
/// The limit for all records beyond the stored offsets. A finished record retains only its id.
const MAX_UNSTORED_OFFSETS: usize = 100_000;
/// The limit for a [`Share::Overdue`].
const OVERDUE: Size = Size { events: 1_000, bytes: 2 << 20 };
/// The limit for a [`Share::FirstRetries`].
const FIRST_RETRIES: Size = Size { events: 250, bytes: 1 << 20 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
}

pub(super) struct KeyQueue {
    /// The history belongs to the first event. There is always one.
    pub(super) run: Run,
    /// The answer that the next check judges.
    pub(super) answered: Option<Answered>,
    /// The largest batch for the first event, after one of its batches has failed.
    pub(super) split_size: Option<usize>,
}

pub(super) struct Answered {
    pub(super) answer: Arc<Answer>,
    /// The number of events in the request.
    pub(super) events: usize,
    pub(super) at: Instant,
    pub(super) is_probe: bool,
}

impl KeyQueue {
    pub(super) fn first(&self) -> &Arc<Event> {
        &self.run.events[0]
    }

    /// An event that has failed, or that cannot be posted, goes alone.
    pub(super) fn batch_limit(&self) -> Option<usize> {
        let history = &self.run.history;
        let is_alone = history.attempts > 0 || history.is_unproved || self.first().id.is_none();
        if is_alone { Some(1) } else { self.split_size }
    }
}

#[derive(Default)]
pub(crate) struct KeyQueues {
    by_id: HashMap<QueueId, KeyQueue>,
    last_id: QueueId,
    /// The key queue to which each key's records from Kafka are added.
    from_kafka: HashMap<(i32, KeyHash), QueueId>,
    windows: BTreeMap<Partition, Window>,
    /// The records from Kafka that are in a key queue.
    unfinished: Size,
    unstored_offsets: usize,
}

impl KeyQueues {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: QueueId) -> Option<&KeyQueue> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: QueueId) -> Option<&mut KeyQueue> {
        self.by_id.get_mut(&id)
    }

    pub(crate) fn window(&self, partition: &TopicPartition) -> Option<&Window> {
        self.windows.get(partition)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.unfinished.events >= WINDOW.events
            || self.unfinished.bytes >= WINDOW.bytes
            || self.unstored_offsets >= MAX_UNSTORED_OFFSETS
    }

    /// Whether the key queue has several records from Kafka, and no other key queue has more.
    pub(super) fn is_longest(&self, id: QueueId) -> bool {
        let length = |id: &QueueId| self.by_id[id].run.events.len();
        self.by_id[&id].first().row.is_none()
            && length(&id) > 1
            && self.from_kafka.values().all(|other| length(other) <= length(&id))
    }

    pub(super) fn assign(&mut self, partition: Partition, offset: i64) {
        self.windows.insert(partition, Window::starting_at(offset));
    }

    /// Returns the partition's key queues.
    pub(super) fn revoke(&mut self, partition: &Partition) -> Vec<Run> {
        self.unstored_offsets -= self.windows.remove(partition).map_or(0, |window| window.len());

        let revoked = self.by_id.iter().filter(|(_, queue)| queue.run.partition == *partition);
        let ids = Vec::from_iter(revoked.map(|(id, _)| *id));
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    /// Returns the event's key queue if that is new.
    pub(super) fn receive(&mut self, partition: &Partition, event: Event) -> Option<QueueId> {
        self.windows.get_mut(partition)?.add(event.record.offset, event.id);
        self.unstored_offsets += 1;
        self.unfinished.events += 1;
        self.unfinished.bytes += event.record.bytes();

        let key = (partition.partition, event.key_hash);
        if let Some(queue) = self.from_kafka.get(&key).and_then(|id| self.by_id.get_mut(id)) {
            queue.run.events.push_back(event.into());
            return None;
        }

        let id = self.insert(Run {
            partition: partition.clone(),
            share: Share::Overdue(Priority::Ordinary),
            due_at: UNIX_EPOCH,
            history: History::default(),
            events: [event.into()].into(),
        })?;
        self.from_kafka.insert(key, id);
        Some(id)
    }

    /// Passes offsets that have no record, such as those of transaction markers.
    pub(super) fn skip_to(&mut self, partition: &Partition, offset: i64) {
        if let Some(window) = self.windows.get_mut(partition) {
            window.next_offset = window.next_offset.max(offset);
        }
    }

    /// Returns `None` if the run's partition has been revoked.
    pub(super) fn insert(&mut self, run: Run) -> Option<QueueId> {
        self.windows.get(&run.partition)?;
        self.last_id += 1;
        self.by_id.insert(self.last_id, KeyQueue { run, answered: None, split_size: None });
        Some(self.last_id)
    }

    /// The key queues whose first event has had a request that may still commit.
    pub(super) fn uncertain(&self) -> impl Iterator<Item = QueueId> {
        self.by_id.iter().filter(|(_, queue)| queue.run.history.may_commit).map(|(id, _)| *id)
    }

    fn loaded_runs(&self) -> impl Iterator<Item = &Run> {
        self.by_id.values().filter(|queue| queue.first().row.is_some()).map(|queue| &queue.run)
    }

    pub(crate) fn loaded_rows(&self) -> Vec<i64> {
        self.loaded_runs().flat_map(|run| &run.events).filter_map(|event| Some(event.row?.id)).collect()
    }

    /// How much more can be loaded into `share`.
    pub(crate) fn room(&self, share: Share) -> Size {
        let limit = match share {
            Share::Overdue(_) => OVERDUE,
            Share::FirstRetries(_) => FIRST_RETRIES,
        };
        let loaded = self.loaded_runs().filter(|run| run.share == share).flat_map(|run| &run.events);
        loaded.fold(limit, |room, event| Size {
            events: room.events.saturating_sub(1),
            bytes: room.bytes.saturating_sub(event.record.bytes()),
        })
    }

    /// Finishes the key queue's first event. Returns false if that was its last one, which ends the key queue.
    pub(super) fn advance(&mut self, id: QueueId) -> bool {
        let Some(queue) = self.by_id.get_mut(&id).filter(|queue| queue.run.events.len() > 1) else {
            self.remove(id);
            return false;
        };

        let event = queue.first().clone();
        let partition = queue.run.partition.clone();
        queue.run.events.pop_front();
        queue.run.history = History::default();
        queue.split_size = None;
        self.finish(&partition, &event);
        true
    }

    /// Finishes all of the key queue's events.
    pub(super) fn remove(&mut self, id: QueueId) -> Option<Run> {
        let run = self.by_id.remove(&id)?.run;
        if run.events[0].row.is_none() {
            self.from_kafka.remove(&(run.partition.partition, run.events[0].key_hash));
        }
        run.events.iter().for_each(|event| self.finish(&run.partition, event));
        Some(run)
    }

    /// Lets the offset pass `event`, if it came from Kafka.
    fn finish(&mut self, partition: &Partition, event: &Event) {
        if event.row.is_some() {
            return;
        }
        self.unfinished.events -= 1;
        self.unfinished.bytes -= event.record.bytes();
        if let Some(window) = self.windows.get_mut(partition) {
            window.finish(event.record.offset);
        }
    }

    pub(super) fn advance_offsets(&mut self, changes: &mut Changes) {
        for (partition, window) in &mut self.windows {
            changes.offsets.insert(partition.clone(), window.advance(&mut changes.passed));
        }
        self.unstored_offsets = self.windows.values().map(Window::len).sum();
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty() && self.from_kafka.is_empty() && self.unfinished == Size::default()
    }
}
