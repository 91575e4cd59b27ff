//! Watermarks let a fetch skip the rows that have been published.
//!
//! * A shard's **watermark** is an id at or below which the shard has no pending row. Requeued rows, which have become
//!   pending again, are the exception.
//! * The **horizon** is an id at or below which no new row can appear.
//! * A **generation** is a period in which no id is used twice. It ends, for example, when the sequence is set back or
//!   Postgres restarts. The watermarks are discarded when a generation ends.
//!
//! Ids commit out of order, so the last published id is not a safe watermark. A safe watermark is proved with two
//! reads:
//!
//! 1. The first read notes the highest committed row id, and the next unassigned transaction id. The default of
//!    `outbox.id` gives a writer its transaction id before the writer takes a row id from the sequence. Every writer of
//!    a lower row id therefore has a transaction id below the noted one. Once all those transactions have ended, the
//!    noted row id becomes the horizon.
//! 2. A later read sees every row up to the horizon. The watermark moves to just below the first of these rows that is
//!    still pending, and never beyond the horizon.
//!
//! The same proof applies to the sequence's last value, which may belong to a transaction that is still open or has
//! rolled back. Any transaction that could have taken that value or a lower id must end before the value counts as
//! proved. If a later poll finds no pending row, the outbox is **quiet**: no row can appear until the sequence moves.
//!
//! Before every poll and claim, `observe_ids.sql` checks what the proof assumes: that the sequence ascends and that
//! `outbox.id` still has its default. The proof does not cover rows whose writer supplies its own id.
//! [`crate::requeue_late_rows`] finds those rows.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use tokio_postgres::{Error as DbError, Row};

use super::RowKey;
use crate::{SHARDS, shared::Sequence};

/// How long an open transaction may keep the watermarks from advancing before the session runs `oldest_writer.sql`.
/// That query is more expensive, but it ignores transactions that have not written to the outbox.
const WRITER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The result of `observe_ids.sql`.
#[derive(Default)]
pub(crate) struct Observation {
    pub(crate) generation: i64,
    stored_watermark: i64,
    newest: Option<RowKey>,
    sequence: Sequence,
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
            sequence: Sequence { oid: row.try_get("sequence_oid")?, last_value: row.try_get("last_value")? },
            oldest_xid: row.try_get("oldest_xid")?,
            next_xid: row.try_get("next_xid")?,
            newest_id_reused: row.try_get::<_, Option<bool>>("newest_id_reused")? == Some(true),
            stored_id_reused: row.try_get("stored_id_reused")?,
            ids_ascend: row.try_get("ids_ascend")?,
        })
    }
}

/// A value that is not yet proved safe: the id of a committed row, or the sequence's last value. It is proved once all
/// transactions before `next_xid` have ended, because no new row can then appear at or below `value`.
struct Candidate<T> {
    value: T,
    next_xid: i64,
}

impl<T> Candidate<T> {
    fn take_if_proved(candidate: &mut Option<Self>, oldest_xid: i64) -> Option<T> {
        candidate.take_if(|candidate| oldest_xid >= candidate.next_xid).map(|proved| proved.value)
    }
}

/// One session's watermarks for all shards, and the state that it needs to advance them safely.
pub(crate) struct Watermarks {
    pub(crate) generation: i64,
    /// The newest row that this session has seen. A newer row with the same id shows that the sequence was set back.
    pub(crate) newest: Option<RowKey>,
    by_shard: [i64; SHARDS as usize],
    pub(super) horizon: i64,
    /// The horizon at the last WAL flush. A crash can undo no row up to this id.
    pub(super) durable_through: i64,
    /// Ids of committed rows, which the next WAL flush covers although it may not list them.
    pub(super) fetched: BTreeSet<i64>,
    horizon_candidate: Option<Candidate<i64>>,
    proved_sequence: Option<Sequence>,
    sequence_candidate: Option<Candidate<Sequence>>,
    /// The start time of the current wait for open transactions. The wait restarts whenever a `Candidate` is proved or
    /// `oldest_writer.sql` runs. `None` if no candidate is waiting.
    waiting_since: Option<Instant>,
    /// The sequence's last value, if the outbox is quiet. It is set only if that value has been proved and the last
    /// query was a poll that found no pending row.
    pub(crate) quiet_at: Option<Sequence>,
    ids_ascend: bool,
}

impl Default for Watermarks {
    fn default() -> Self {
        Self {
            generation: 0,
            newest: None,
            by_shard: [0; SHARDS as usize],
            horizon: 0,
            durable_through: 0,
            fetched: BTreeSet::new(),
            horizon_candidate: None,
            proved_sequence: None,
            sequence_candidate: None,
            waiting_since: None,
            quiet_at: None,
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

    /// Uses the newest row and the open transactions in `seen` to update `horizon`, the id at or below which no new row
    /// can appear. Discards the watermarks first if ids may have been reused. This is step 1 of the proof in the module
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

        self.quiet_at = None;
        self.promote_candidates(seen.oldest_xid);
        let next_xid = seen.next_xid;
        if let Some(newest) = seen.newest.filter(|newest| seen.ids_ascend && newest.id > self.horizon) {
            self.horizon_candidate.get_or_insert(Candidate { value: newest.id, next_xid });
        }
        if !seen.ids_ascend {
            // A writer may have cached ids, so it can insert rows without moving the sequence.
            (self.proved_sequence, self.sequence_candidate) = (None, None);
        } else if self.proved_sequence != Some(seen.sequence) {
            self.proved_sequence = None;
            self.sequence_candidate.get_or_insert(Candidate { value: seen.sequence, next_xid });
        }
        self.promote_candidates(seen.oldest_xid);
    }

    /// Whether the watermarks have waited longer than [`WRITER_CHECK_INTERVAL`] for an open transaction. They must wait
    /// because that transaction might still commit a lower row id.
    pub(crate) fn is_held_up(&self) -> bool {
        self.waiting_since.is_some_and(|since| since.elapsed() > WRITER_CHECK_INTERVAL)
    }

    pub(crate) fn writers_ended_before(&mut self, oldest_xid: i64) {
        self.waiting_since = None;
        self.promote_candidates(oldest_xid);
    }

    /// Raises the watermarks of `shards` to `through`, but not beyond `horizon`, because a row with a higher id may
    /// still commit. This is step 2 of the proof in the module documentation. The caller must have checked that
    /// `shards` have no pending row with an id up to `through`.
    pub(crate) fn advance(&mut self, shards: impl IntoIterator<Item = i16>, through: i64) {
        self.raise(shards, through.min(self.horizon));
    }

    /// Moves the watermarks of all shards to just below the oldest pending row that a poll found. The arguments are
    /// that row's id and shard, or `None` if the poll found no pending row.
    pub(crate) fn polled(&mut self, oldest_id: Option<i64>, oldest_shard: Option<i16>) {
        let through = oldest_id.map_or(i64::MAX, |id| id - 1);
        self.advance(0..SHARDS, through);
        self.quiet_at = self.proved_sequence.filter(|_| oldest_id.is_none());
        // Lower the watermark of the row's shard if necessary. A pending row can appear below the watermark if its
        // writer supplied the id.
        if let Some(watermark) = oldest_shard.and_then(|shard| self.by_shard.get_mut(shard as usize)) {
            *watermark = through.min(*watermark);
        }
    }

    fn promote_candidates(&mut self, oldest_xid: i64) {
        if let Some(id) = Candidate::take_if_proved(&mut self.horizon_candidate, oldest_xid) {
            (self.horizon, self.waiting_since) = (id, None);
        }
        if let Some(sequence) = Candidate::take_if_proved(&mut self.sequence_candidate, oldest_xid) {
            (self.proved_sequence, self.waiting_since) = (Some(sequence), None);
        }
        let is_waiting = self.horizon_candidate.is_some() || self.sequence_candidate.is_some();
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or_else(Instant::now));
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
    fn watermark_waits_for_open_transactions_that_could_commit_a_lower_id() {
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
    fn shard_watermark_stays_below_its_oldest_pending_row() {
        let mut watermarks = Watermarks::default();
        watermarks.observe(&seen(100, 10, 10));
        watermarks.polled(Some(41), Some(3));
        watermarks.advance([1], i64::MAX);
        assert_eq!((watermarks.of(&[1]), watermarks.of(&[1, 3])), (100, 40));
        watermarks.polled(Some(61), Some(1));
        assert_eq!(watermarks.of(&[1]), 60);
    }

    /// The outbox is quiet only if no row is pending, and no writer can still commit one.
    #[test]
    fn outbox_is_not_quiet_while_a_pending_row_may_exist() {
        let (mut watermarks, sequence) = (Watermarks::default(), Sequence { oid: 1, last_value: Some(101) });
        for (oldest_xid, pending, expected) in
            [(9, None, None), (10, Some(101), None), (10, None, Some(sequence))]
        {
            watermarks.observe(&Observation { sequence, ..seen(100, oldest_xid, 10) });
            watermarks.polled(pending, None);
            assert_eq!(watermarks.quiet_at, expected);
        }
        watermarks.observe(&Observation { sequence, ids_ascend: false, ..seen(100, 10, 10) });
        watermarks.polled(None, None);
        assert_eq!(watermarks.quiet_at, None);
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
