//! Keeps the backlog of one aggregate from delaying all others.
//!
//! A fetch takes the oldest rows, so one shard could fill every batch. Such a shard is called **hot**. A claim fetches
//! the hot shards and the other shards with separate queries, and gives each query an equal part of the batch.

use super::FetchedRow;
use crate::SHARDS;

/// The factor in the threshold for a hot shard. The threshold is the average number of fetched rows per locked shard,
/// multiplied by this factor, plus [`HOT_SHARD_MARGIN`]. When a fetch reaches its limit, a shard with more rows than
/// the threshold becomes hot.
const HOT_SHARD_FACTOR: usize = 4;
/// The number of rows added to the threshold for a hot shard. This margin keeps random variation in a small batch from
/// making a shard hot.
const HOT_SHARD_MARGIN: usize = 32;

#[derive(Default)]
pub(crate) struct Fairness {
    hot_shards: Vec<i16>,
}

impl Fairness {
    /// Splits `shards` into groups to fetch separately: first the ordinary shards, then the hot shards, which took far
    /// more than their share of an earlier batch. This clears the hot status of `shards`, so a shard stays hot only if
    /// [`Self::record`] detects it again.
    pub(super) fn split(&mut self, shards: &[i16]) -> Vec<Vec<i16>> {
        let (hot, others): (Vec<i16>, Vec<i16>) =
            shards.iter().partition(|shard| self.hot_shards.contains(shard));
        self.hot_shards.retain(|shard| !hot.contains(shard));
        [others, hot].into_iter().filter(|group| !group.is_empty()).collect()
    }

    /// Flags a shard as hot if it has far more than its share of `rows`. `rows` is the result of a fetch that reached
    /// its limit. `locked_shards` is the number of shards that the claim has locked.
    pub(super) fn record(&mut self, rows: &[FetchedRow], locked_shards: usize) {
        let mut counts = [0; SHARDS as usize];
        for row in rows {
            counts[row.shard.rem_euclid(SHARDS) as usize] += 1;
        }
        // Cap the threshold at three quarters of the rows. With four locked shards or fewer, the uncapped threshold
        // would be at least the whole batch, so no shard could exceed it.
        let fair = (HOT_SHARD_FACTOR * rows.len() / locked_shards).min(rows.len() * 3 / 4);
        self.hot_shards.extend((0..SHARDS).filter(|shard| counts[*shard as usize] > fair + HOT_SHARD_MARGIN));
    }
}
