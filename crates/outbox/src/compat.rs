//! Released items that the relay no longer uses, as adapters over those that it does.

use time::OffsetDateTime;
use tokio_postgres::types::Type;

use crate::{Claim, Error, Progress, Session, lane::to_micros};

/// A [`Progress`] record without event ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    /// The rows' ids.
    pub ids: Vec<i64>,
    /// Their earliest `created_at`.
    pub first: OffsetDateTime,
    /// Their latest `created_at`.
    pub last: OffsetDateTime,
}

/// The size of a claim.
#[derive(Debug, Clone, Copy)]
pub struct ClaimLimits {
    /// The most shards to lock.
    pub max_shards: i64,
    /// The most rows to fetch, apart from retries.
    pub max_rows: i64,
}

impl Session {
    /// [`Self::mark_progress`] for records without event ids. Returns the number of rows marked.
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn catch_up(&mut self, lane: i16, sent: &[Sent], offset: i64) -> Result<u64, Error> {
        let record = |Sent { ids, first, last }: &Sent| Progress {
            ids: ids.clone(),
            first_us: to_micros(*first),
            last_us: to_micros(*last),
            event_ids: Vec::new(),
        };
        Ok(self.mark_progress(lane, &sent.iter().map(record).collect::<Vec<_>>(), offset).await?.marked)
    }

    /// [`Self::lock_shards`], then [`Claim::fetch`].
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn claim(
        &mut self,
        candidates: &[i16],
        start: i16,
        limits: ClaimLimits,
    ) -> Result<Claim<'_>, Error> {
        self.last_polled_id = None;
        let mut claim = self.lock_shards(candidates, start, limits.max_shards).await?;
        claim.fetch(limits.max_rows).await?;
        Ok(claim)
    }

    /// [`Self::poll`], then [`Self::claim`].
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn claim_pending(&mut self, start: i16, limits: ClaimLimits) -> Result<Claim<'_>, Error> {
        let shards = self.poll().await?.shards;
        self.claim(&shards, start, limits).await
    }

    /// The shards that [`Self::poll`] finds.
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn pending_shards(&mut self) -> Result<Vec<i16>, Error> {
        let pending = self.poll().await?;
        self.last_polled_id = Some(pending.oldest_id.unwrap_or(self.watermarks.of_all() + 1));
        Ok(pending.shards)
    }

    /// The id below which [`Self::pending_shards`] last found nothing pending, or `None` after a claim.
    #[must_use]
    pub fn oldest_pending(&self) -> Option<i64> {
        self.last_polled_id
    }

    /// The id of the oldest pending row at or above `first`.
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn oldest_from(&mut self, first: i64) -> Result<Option<i64>, Error> {
        self.roll_back_claim().await?;
        let sql = include_str!("../sql/oldest.sql");
        Ok(self
            .in_transaction(self.client.query_typed_one(sql, &[(&first, Type::INT8)]))
            .await?
            .try_get("min")?)
    }

    /// The same as [`Self::save_watermark`].
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn note_bound(&mut self) -> Result<(), Error> {
        self.save_watermark().await
    }

    /// The watermark of `shard`.
    #[must_use]
    pub fn low_bound(&self, shard: i16) -> i64 {
        self.watermarks.of(&[shard])
    }

    /// The same as [`Self::has_scheduled_retries`].
    ///
    /// # Errors
    /// The database's. The session must be dropped.
    pub async fn waits(&self) -> Result<bool, Error> {
        self.has_scheduled_retries().await
    }
}

impl Claim<'_> {
    /// [`Self::progress`] without event ids.
    ///
    /// # Errors
    /// None.
    pub fn sent(&self, positions: &[usize]) -> Result<Option<Sent>, Error> {
        let created = || self.rows_at(positions).map(|row| row.key.created_at);
        let ids = self.rows_at(positions).map(|row| row.key.id).collect();
        Ok(created().min().zip(created().max()).map(|(first, last)| Sent { ids, first, last }))
    }

    /// The same as [`Self::is_truncated`].
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.is_truncated()
    }

    /// The same as [`Self::updates_blocks`].
    #[must_use]
    pub fn moves_others(&self) -> bool {
        self.updates_blocks()
    }
}
