//! Divides the shards among the live replicas, and each replica's part among its workers.
//!
//! A worker keeps its slice from batch to batch. Watermarks belong to a session, so a worker that changed shards would read
//! again what another has just published.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use opentelemetry::KeyValue;
use outbox::{SHARDS, Session};
use telemetry::{catalogue, metrics};
use uuid::Uuid;

const ALL_SHARDS: Range<usize> = 0..SHARDS as usize;

/// What the workers of one replica share.
pub(super) struct Replica {
    id: Uuid,
    source: String,
    workers: usize,
    shards: Mutex<Range<usize>>,
    /// Rows published since the last announcement.
    published: AtomicI64,
}

impl Replica {
    pub(super) fn new(source: &str, workers: usize) -> Self {
        Self {
            id: Uuid::new_v4(),
            source: source.to_owned(),
            workers,
            shards: Mutex::new(ALL_SHARDS),
            published: AtomicI64::new(0),
        }
    }

    /// Tells the other replicas that this one is alive, and updates its part of the shards. Returns false if the list of
    /// replicas is not available.
    pub(super) async fn announce(&self, session: &mut Session) -> Result<bool, outbox::Error> {
        let name =
            format!("{}/{}", std::env::var("HOSTNAME").as_deref().unwrap_or("publisher"), std::process::id());
        let live = session.announce(self.id, &name, self.published.swap(0, Relaxed)).await?;
        let Some(rank) = live.iter().position(|replica| replica.id == self.id) else {
            tracing::warn!(
                source = self.source,
                "replicas cannot share a backlog; migrate, and grant access to outbox_replicas"
            );
            return Ok(false);
        };
        *self.shards.lock().unwrap_or_else(PoisonError::into_inner) = part(&ALL_SHARDS, rank, live.len());
        metrics::gauge(&catalogue::RELAY_SHARE)
            .record(live[rank].share, &[KeyValue::new("source", self.source.clone())]);
        Ok(true)
    }

    /// The shards of one worker.
    pub(super) fn slice(&self, worker: usize) -> Vec<i16> {
        let shards = self.shards.lock().unwrap_or_else(PoisonError::into_inner);
        part(&shards, worker, self.workers).map(|shard| shard as i16).collect()
    }

    pub(super) fn count_published(&self, rows: usize) {
        self.published.fetch_add(rows as i64, Relaxed);
    }
}

/// One of `count` nearly equal parts of `whole`. With more parts than shards, parts overlap instead of being empty.
fn part(whole: &Range<usize>, index: usize, count: usize) -> Range<usize> {
    let boundary = |index| whole.start + whole.len() * index / count;
    boundary(index)..boundary(index + 1).max(boundary(index) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_cover_every_shard_and_overlap_only_if_they_must() {
        for count in 1..200 {
            let mut shards: Vec<usize> =
                (0..count).flat_map(|index| part(&ALL_SHARDS, index, count)).collect();
            assert_eq!(shards.len(), count.max(64));
            shards.dedup();
            assert_eq!(shards, ALL_SHARDS.collect::<Vec<_>>());
        }
    }
}
