//! Keeps the backlog of one aggregate from delaying all others.
//!
//! A fetch takes the oldest rows, so one shard could fill every batch. Such a **hot** shard is fetched by a query of
//! its own, and each query gets an equal part of the batch.

use super::FetchedRow;
use crate::SHARDS;

/// A shard is hot if it has this many times its equal share of a full fetch, plus [`HOT_SHARD_MARGIN`].
const HOT_SHARD_FACTOR: usize = 4;
/// Keeps random variation in a small batch from making a shard hot.
const HOT_SHARD_MARGIN: usize = 32;

#[derive(Default)]
pub(crate) struct Fairness {
    hot_shards: Vec<i16>,
}

impl Fairness {
    /// Splits `shards` into groups to fetch separately, the hot ones last. A shard stays hot only if [`Self::record`]
    /// detects it again.
    pub(super) fn split(&mut self, shards: &[i16]) -> Vec<Vec<i16>> {
        let (hot, others): (Vec<i16>, Vec<i16>) =
            shards.iter().partition(|shard| self.hot_shards.contains(shard));
        self.hot_shards.retain(|shard| !hot.contains(shard));
        [others, hot].into_iter().filter(|group| !group.is_empty()).collect()
    }

    /// Finds the hot shards in a fetch that reached its limit, in a claim of `locked_shards` shards.
    pub(super) fn record(&mut self, rows: &[FetchedRow], locked_shards: usize) {
        let mut counts = [0; SHARDS as usize];
        for row in rows {
            counts[row.shard.rem_euclid(SHARDS) as usize] += 1;
        }
        // Among four shards or fewer, none could reach the factor.
        let fair = (HOT_SHARD_FACTOR * rows.len() / locked_shards).min(rows.len() * 3 / 4);
        self.hot_shards.extend((0..SHARDS).filter(|shard| counts[*shard as usize] > fair + HOT_SHARD_MARGIN));
    }
}
