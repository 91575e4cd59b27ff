//! Watermarks let a fetch skip the rows that have been published.
//!
//! * A shard's **watermark** is an id at or below which the shard has no pending row, apart from requeued rows.
//! * The **horizon** is an id at or below which no new row can appear.
//! * A **generation** is a period in which no id is used twice. It ends, for example, when the sequence is set back or
//!   Postgres restarts. The watermarks are then discarded.
//!
//! Ids commit out of order, so the last published id is not a safe watermark. A safe watermark is proved with two
//! reads:
//!
//! 1. The first read notes the highest committed row id, and the next unassigned transaction id. The default of
//!    `outbox.id` gives a writer its transaction id before it draws a row id. Every writer of a lower row id therefore
//!    has a transaction id below the noted one. Once all those transactions have ended, the noted row id becomes the
//!    horizon.
//! 2. A later read sees every row up to the horizon. The watermark moves to just below the first of these rows that is
//!    still pending, and never beyond the horizon.
//!
//! Before every poll and claim, `observe_ids.sql` checks what the proof assumes: that the sequence ascends and that
//! `outbox.id` still has its default. The proof does not cover rows whose writer supplies its own id.
//! [`crate::requeue_late_rows`] finds those rows.

use std::time::{Duration, Instant};

use tokio_postgres::{Error as DbError, Row};

use super::RowKey;
use crate::SHARDS;

/// How long an open transaction may keep the watermarks from advancing before the session runs `oldest_writer.sql`.
/// That query is more expensive, but it ignores transactions that have not written to the outbox.
const WRITER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The result of `observe_ids.sql`.
#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) generation: i64,
    stored_watermark: i64,
    newest: Option<RowKey>,
    oldest_xid: i64,
    next_xid: i64,
    newest_id_reused: bool,
    stored_id_reused: bool,
    ids_ascend: bool,
}

impl Observation {
    pub(crate) fn from_row(row: &Row) -> Result<Self, DbError> {
        let newest = row.try_get::<_, Option<i64>>("newest_id")?.zip(row.try_get("newest_created_at")?);
        Ok(Self {
            generation: row.try_get("generation")?,
            stored_watermark: row.try_get("stored_watermark")?,
            newest: newest.map(|(id, created_at)| RowKey { id, created_at }),
            oldest_xid: row.try_get("oldest_xid")?,
            next_xid: row.try_get("next_xid")?,
            newest_id_reused: row.try_get::<_, Option<bool>>("newest_id_reused")? == Some(true),
            stored_id_reused: row.try_get("stored_id_reused")?,
            ids_ascend: row.try_get("ids_ascend")?,
        })
    }
}

/// The id of a committed row. Once all transactions before `next_xid` have ended, no new row can appear at or below
/// this id, so it becomes the new `horizon` of [`Watermarks`].
struct Candidate {
    id: i64,
    next_xid: i64,
    checked_at: Instant,
}

/// One session's watermarks for all shards, and the state that it needs to advance them safely.
pub(crate) struct Watermarks {
    pub(crate) generation: i64,
    /// The newest row that this session has seen. A newer row with the same id shows that the sequence was set back.
    pub(crate) newest: Option<RowKey>,
    by_shard: [i64; SHARDS as usize],
    horizon: i64,
    candidate: Option<Candidate>,
    ids_ascend: bool,
}

impl Default for Watermarks {
    fn default() -> Self {
        Self {
            generation: 0,
            newest: None,
            by_shard: [0; SHARDS as usize],
            horizon: 0,
            candidate: None,
            ids_ascend: true,
        }
    }
}

impl Watermarks {
    /// The lowest watermark of `shards`.
    pub(crate) fn of(&self, shards: &[i16]) -> i64 {
        shards
            .iter()
            .filter_map(|shard| self.by_shard.get(*shard as usize))
            .copied()
            .min()
            .unwrap_or_default()
    }

    pub(crate) fn of_all(&self) -> i64 {
        self.by_shard.into_iter().min().unwrap_or_default()
    }

    pub(crate) fn ids_were_reused(&self, seen: &Observation) -> bool {
        seen.stored_id_reused || (seen.newest_id_reused && seen.generation == self.generation)
    }

    /// Updates `horizon`, the id at or below which no new row can appear, from the newest row and the open transactions
    /// in `seen`. Discards the watermarks first if ids may have been reused. This is step 1 of the proof in the module
    /// documentation.
    pub(crate) fn observe(&mut self, seen: &Observation) {
        if seen.generation != self.generation {
            *self = Self { generation: seen.generation, ..Self::default() };
        }
        self.raise(0..SHARDS, seen.stored_watermark);
        self.newest = self.newest.max(seen.newest);
        if self.ids_ascend && !seen.ids_ascend {
            tracing::error!(
                "the watermark has stopped, so polling will slow down: outbox_id_seq must ascend with CACHE 1, \
                 and outbox.id must keep its default"
            );
        }
        self.ids_ascend = seen.ids_ascend;

        self.promote_candidate(seen.oldest_xid);
        if let Some(newest) = seen.newest.filter(|newest| seen.ids_ascend && newest.id > self.horizon) {
            self.candidate.get_or_insert(Candidate {
                id: newest.id,
                next_xid: seen.next_xid,
                checked_at: Instant::now(),
            });
            self.promote_candidate(seen.oldest_xid);
        }
    }

    /// Whether an open transaction that might still commit a lower row id has kept the watermarks from advancing for
    /// longer than [`WRITER_CHECK_INTERVAL`].
    pub(crate) fn is_held_up(&self) -> bool {
        self.candidate
            .as_ref()
            .is_some_and(|candidate| candidate.checked_at.elapsed() > WRITER_CHECK_INTERVAL)
    }

    pub(crate) fn writers_ended_before(&mut self, oldest_xid: i64) {
        self.promote_candidate(oldest_xid);
        if let Some(candidate) = &mut self.candidate {
            candidate.checked_at = Instant::now();
        }
    }

    /// Raises the watermarks of `shards` to `through`, but not beyond `horizon`, because a row with a higher id may
    /// still commit. This is step 2 of the proof in the module documentation. The caller must have found no row of
    /// `shards` still pending up to the id `through`.
    pub(crate) fn advance(&mut self, shards: impl IntoIterator<Item = i16>, through: i64) {
        self.raise(shards, through.min(self.horizon));
    }

    /// Moves the watermarks of all shards to just below the oldest pending row that a poll found. The arguments are
    /// that row's id and shard, or `None` if the poll found no pending row.
    pub(crate) fn polled(&mut self, oldest_id: Option<i64>, oldest_shard: Option<i16>) {
        let through = oldest_id.map_or(i64::MAX, |id| id - 1);
        self.advance(0..SHARDS, through);
        // Lower the watermark of the row's shard if necessary. A pending row can appear below the watermark if its
        // writer supplied the id.
        if let Some(watermark) = oldest_shard.and_then(|shard| self.by_shard.get_mut(shard as usize)) {
            *watermark = through.min(*watermark);
        }
    }

    fn promote_candidate(&mut self, oldest_xid: i64) {
        if let Some(proved) = self.candidate.take_if(|candidate| oldest_xid >= candidate.next_xid) {
            self.horizon = proved.id;
        }
    }

    fn raise(&mut self, shards: impl IntoIterator<Item = i16>, id: i64) {
        for shard in shards {
            if let Some(watermark) = self.by_shard.get_mut(shard as usize) {
                *watermark = id.max(*watermark);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(newest_id: i64, oldest_xid: i64, next_xid: i64) -> Observation {
        let newest = Some(RowKey { id: newest_id, created_at: time::OffsetDateTime::UNIX_EPOCH });
        Observation { newest, oldest_xid, next_xid, ids_ascend: true, ..Observation::default() }
    }

    #[test]
    fn watermark_stays_below_an_id_until_all_transactions_that_could_commit_a_lower_id_have_ended() {
        let mut watermarks = Watermarks::default();
        for (observation, expected) in
            [(seen(100, 7, 10), 0), (seen(200, 9, 20), 0), (seen(300, 10, 30), 100)]
        {
            watermarks.observe(&observation);
            watermarks.polled(None, None);
            assert_eq!(watermarks.of_all(), expected);
        }
    }

    #[test]
    fn watermark_of_each_shard_stays_below_the_oldest_pending_row_of_that_shard() {
        let mut watermarks = Watermarks::default();
        watermarks.observe(&seen(100, 10, 10));
        watermarks.polled(Some(41), Some(3));
        watermarks.advance([1], i64::MAX);
        assert_eq!((watermarks.of(&[1]), watermarks.of(&[1, 3])), (100, 40));
        watermarks.polled(Some(61), Some(1));
        assert_eq!(watermarks.of(&[1]), 60);
    }

    #[test]
    fn watermarks_reset_to_the_stored_watermark_when_ids_may_have_been_reused() {
        let mut watermarks = Watermarks::default();
        watermarks.observe(&seen(100, 10, 10));
        watermarks.polled(None, None);
        watermarks.observe(&Observation { generation: 1, stored_watermark: 5, ..seen(50, 3, 4) });
        watermarks.polled(None, None);
        assert_eq!(watermarks.of_all(), 5);
    }
}
