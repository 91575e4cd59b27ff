//! Divides the shards among the live replicas. Each replica divides its shards again, into one slice per worker.
//!
//! A worker keeps the same slice of the shards from batch to batch. Each worker's `Session` tracks its own watermarks,
//! which are the ids at which its searches for pending rows start. A worker that switched to other shards would
//! therefore rescan rows that another worker has just published.

use std::{
    ops::Range,
    sync::{
        Arc, Mutex, Once, PoisonError,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
};

use opentelemetry::KeyValue;
use outbox::{SHARDS, Session};
use telemetry::{catalogue, metrics};
use uuid::Uuid;

use crate::{Setup, presence::replica_name};

const ALL_SHARDS: Range<usize> = 0..SHARDS as usize;

/// The state that the workers of one replica share.
pub(super) struct Replica {
    pub(super) id: Uuid,
    source: String,
    /// For each worker, whether its last iteration failed.
    failing: Vec<AtomicBool>,
    warned: Once,
    shards: Mutex<Range<usize>>,
    /// The number of rows published since the last call to [`Self::announce`].
    published: Arc<AtomicI64>,
}

impl Replica {
    pub(super) fn new(setup: &Setup, workers: usize) -> Self {
        Self {
            id: Uuid::new_v4(),
            source: setup.source.name.clone(),
            failing: (0..workers).map(|_| AtomicBool::new(false)).collect(),
            warned: Once::new(),
            shards: Mutex::new(ALL_SHARDS),
            published: Arc::clone(&setup.unannounced_rows),
        }
    }

    /// Records in `outbox_replicas` that this replica is alive, and recomputes its range of the shards from the list of
    /// live replicas.
    pub(super) async fn announce(&self, session: &mut Session) -> Result<(), outbox::Error> {
        let live = session.announce(self.id, &replica_name(), self.published.swap(0, Relaxed)).await?;
        let mut shards = self.shards.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(rank) = live.iter().position(|replica| replica.id == self.id) else {
            self.warned.call_once(|| {
                tracing::warn!(
                    source = self.source,
                    "replicas cannot share a backlog; grant access to outbox_replicas"
                )
            });
            *shards = ALL_SHARDS;
            return Ok(());
        };
        *shards = part(&ALL_SHARDS, rank, live.len());
        metrics::gauge(&catalogue::RELAY_SHARE)
            .record(live[rank].share, &[KeyValue::new("source", self.source.clone())]);
        Ok(())
    }

    /// Returns the shards that `worker` claims under a backlog. The shards of failing workers are divided among the
    /// other workers.
    pub(super) fn slice(&self, worker: usize) -> Vec<i16> {
        let shards = self.shards.lock().unwrap_or_else(PoisonError::into_inner);
        let sharing: Vec<usize> =
            (0..self.failing.len()).filter(|other| *other == worker || !self.is_failing(*other)).collect();
        part(&shards, sharing.partition_point(|other| *other < worker), sharing.len())
            .map(|shard| shard as i16)
            .collect()
    }

    pub(super) fn is_failing(&self, worker: usize) -> bool {
        self.failing[worker].load(Relaxed)
    }

    pub(super) fn set_failing(&self, worker: usize, failing: bool) {
        self.failing[worker].store(failing, Relaxed);
    }
}

/// Divides `whole` into `count` nearly equal parts, and returns the part at `index`. With more parts than shards, parts
/// overlap instead of being empty.
fn part(whole: &Range<usize>, index: usize, count: usize) -> Range<usize> {
    let boundary = |index| whole.start + whole.len() * index / count;
    boundary(index)..boundary(index + 1).max(boundary(index) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_of_a_failing_worker_are_reassigned_to_the_other_worker() {
        let setup = Setup::new(crate::Source::new("shop", ""), messaging::KafkaOptions::new(""));
        let replica = Replica::new(&setup, 2);
        assert_eq!(replica.slice(0), (0..32).collect::<Vec<_>>());
        replica.set_failing(1, true);
        assert_eq!(replica.slice(0), (0..64).collect::<Vec<_>>());
    }

    /// The slices overlap only if there are more than 64 of them.
    #[test]
    fn shard_slices_together_cover_all_64_shards() {
        for count in 1..200 {
            let mut shards: Vec<usize> =
                (0..count).flat_map(|index| part(&ALL_SHARDS, index, count)).collect();
            assert_eq!(shards.len(), count.max(64));
            shards.dedup();
            assert_eq!(shards, ALL_SHARDS.collect::<Vec<_>>());
        }
    }
}
