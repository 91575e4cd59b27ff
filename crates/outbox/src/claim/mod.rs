//! A claim is one transaction: [lock shards](Session::lock_shards), [fetch](Claim::fetch) their oldest pending rows,
//! and [settle](Claim::settle) them once the broker has answered.
//!
//! * A **shard** is one of 64 groups of aggregates. A claim locks the shard's row in `outbox_shard`, which keeps the
//!   events of those aggregates in order.
//! * A **requeued** row has become pending again. Its id may be below the watermark, the id at which fetches start, so
//!   `outbox_recalled` lists the requeued rows separately.
//! * [`watermark`] decides where a fetch starts, [`fairness`] divides the batch among the shards, [`content`] limits
//!   the batch's size, and [`blocks`] handles aggregates with a rejected row. [`durable`] leaves out the rows that a
//!   crash could still undo.

mod blocks;
mod content;
mod durable;
mod fairness;
mod row;
mod settlement;
mod watermark;

use std::time::Duration;

use futures::future::{OptionFuture, try_join3, try_join5};
use time::OffsetDateTime;
use tokio_postgres::{Client, Error as DbError};

use crate::{Error, SHARDS, Session, kafka::Stamp, session::ScanState};
use blocks::Blocks;
pub use content::UNREADABLE;
use content::{MAX_BYTES, Page, Reader};
use durable::{Durable, flush_and_begin};
pub(crate) use fairness::Fairness;
pub use row::{Blocked, PendingRow};
pub(crate) use row::{FetchedRow, RowKey, parse_headers, update_rows};
pub use settlement::Settlement;
pub(crate) use watermark::{Observation, Watermarks};

/// Locked shards and their fetched rows. If a claim is dropped, no row is marked as published. The shards then stay
/// locked until the session is next used or dropped.
pub struct Claim<'s> {
    pub(crate) session: &'s mut Session,
    shards: Vec<i16>,
    /// The locked shards that have requeued rows. From these shards, the claim fetches only the requeued rows, which
    /// are older than the other pending rows and must be sent first.
    requeued_shards: Vec<i16>,
    rows: Vec<FetchedRow>,
    /// The rows that came with the lock, before it was known which shards would be locked.
    prefetched: Option<(PendingQuery, Page)>,
    durable: Durable,
    scans: Vec<Scan>,
    /// The changes to blocked aggregates that [`Self::settle`] must write. `None` if no aggregate in the outbox is
    /// blocked, and Postgres could read every fetched row.
    blocks: Option<Blocks>,
    truncated: bool,
    /// The outbox is paused, or no shard was requested.
    idle: bool,
    stamp: Option<Stamp>,
}

/// The range that one fetch has covered: it returned every pending row of `shards` up to the id `through`.
struct Scan {
    shards: Vec<i16>,
    through: i64,
}

/// The parameters of `fetch_pending.sql` that decide which rows it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PendingQuery {
    limit: i64,
    shard_bits: i64,
    max_bytes: usize,
}

impl PendingQuery {
    fn new(shards: &[i16], limit: i64, max_bytes: usize) -> Self {
        let valid = shards.iter().filter(|shard| (0..SHARDS).contains(shard));
        Self { limit, shard_bits: valid.fold(0, |bits, shard| bits | 1 << shard), max_bytes }
    }

    async fn run(self, reader: &Reader<'_>, watermark: i64) -> Result<Page, DbError> {
        let Self { limit, shard_bits, max_bytes } = self;
        reader.query(&reader.statements.fetch_pending, &[&limit, &shard_bits, &watermark], max_bytes).await
    }
}

impl Session {
    /// Begins a claim. Locks up to `max_shards` of `candidates`, from shard `start` onwards and wrapping around. Skips
    /// the shards that another publisher holds.
    pub async fn lock_shards(
        &mut self,
        candidates: &[i16],
        start: i16,
        max_shards: i64,
    ) -> Result<Claim<'_>, Error> {
        self.begin_claim(candidates, start, max_shards, None).await
    }

    /// Calls [`Self::lock_shards`] and [`Claim::fetch`]. At low load and without a rival, both take one round trip.
    pub async fn lock_and_fetch(
        &mut self,
        candidates: &[i16],
        start: i16,
        max_shards: i64,
        max_rows: i64,
    ) -> Result<Claim<'_>, Error> {
        let limit = max_rows.min(self.scan.rows_that_fit);
        let guess = (self.scan.may_prefetch && limit > 0 && !candidates.is_empty())
            .then(|| PendingQuery::new(candidates, limit, MAX_BYTES));

        let mut claim = self.begin_claim(candidates, start, max_shards, guess).await?;
        claim.fetch(max_rows).await?;

        claim.session.scan.may_prefetch = claim.shards.len() == candidates.len() && !claim.truncated;
        Ok(claim)
    }

    async fn begin_claim(
        &mut self,
        candidates: &[i16],
        start: i16,
        max_shards: i64,
        guess: Option<PendingQuery>,
    ) -> Result<Claim<'_>, Error> {
        self.roll_back_claim().await?;
        self.check_open_writers().await?;
        // A shared connection has a lock timeout. Marking rows as published needs a table lock, so take that lock now.
        // A timeout here causes no duplicates, because no record has been sent yet.
        let table_lock = if self.is_shared { "; lock table outbox in row exclusive mode" } else { "" };
        let begin = format!("{}{table_lock}", self.begin_sql);
        let (durable, locked, state, page) = loop {
            self.in_claim = true;
            let Self { client, statements, streamed, scan, idle_timeout, .. } = &*self;
            let reader = Reader { client, statements, unreadable: Vec::new() };
            let prefetch = guess.map(|query| query.run(&reader, scan.watermarks.of(candidates)));
            let prefetch = async { OptionFuture::from(prefetch).await.transpose() };

            // tokio-postgres pipelines these queries, so they take one round trip and run in this order. Each has its
            // own snapshot.
            let (durable, ids, locked, state, page) = try_join5(
                flush_and_begin(self, &begin),
                self.observe_ids(),
                statements.lock_shards.rows(client, &[&candidates, streamed, &start, &max_shards]),
                statements.claim_state.row(client, &[]),
                with_heartbeat(client, *idle_timeout, prefetch),
            )
            .await?;
            if self.validate_watermarks(&ids).await? {
                break (durable, locked, state, page);
            }
        };
        self.scan.watermarks.durable_through = durable.through;
        let stamp = Stamp::from_row(&state)?;
        // The lock's snapshot can be older than the pause of a `repartition`, which does not wait for this claim.
        let locked = if stamp.is_some() { locked } else { Vec::new() };
        let shards: Vec<i16> = locked.iter().map(|row| row.try_get("shard")).collect::<Result<_, _>>()?;
        let mut requeued_shards: Vec<i16> = state.try_get("requeued_shards")?;
        requeued_shards.retain(|shard| shards.contains(shard));
        Ok(Claim {
            session: self,
            shards,
            requeued_shards,
            rows: Vec::new(),
            prefetched: guess.zip(page),
            durable,
            scans: Vec::new(),
            blocks: state.try_get::<_, bool>("any_blocked")?.then(Blocks::default),
            truncated: false,
            idle: candidates.is_empty() || state.try_get("paused")?,
            stamp,
        })
    }
}

impl Claim<'_> {
    /// Reads about `max_rows` of the oldest pending rows, plus the rejected rows whose retry is due. Call it only once
    /// per claim. Rows that have committed since the claim began are left for the next one, because they may not be
    /// durable yet.
    ///
    /// The rows are read in a separate statement after the shards are locked. In a snapshot from before the lock, rows
    /// could still appear pending although another publisher has just marked them as published.
    pub async fn fetch(&mut self, max_rows: i64) -> Result<(), Error> {
        if self.shards.is_empty() || max_rows <= 0 {
            return Ok(());
        }
        let Session { client, statements, scan, idle_timeout, .. } = &mut *self.session;
        let ScanState { watermarks, fairness, rows_that_fit, .. } = &mut **scan;
        let max_rows = max_rows.min(*rows_that_fit);
        let ordinary: Vec<i16> =
            self.shards.iter().copied().filter(|shard| !self.requeued_shards.contains(shard)).collect();
        let groups = fairness.split(&ordinary);
        let queries = groups.len() + usize::from(!self.requeued_shards.is_empty());
        let max_bytes = MAX_BYTES / queries;

        let fetch = async {
            let mut reader = Reader { client, statements, unreadable: Vec::new() };
            let mut all_fitted = true;
            for (done, shards) in groups.into_iter().enumerate() {
                let limit = ((max_rows - self.rows.len() as i64) / (queries - done) as i64).max(1);
                let query = PendingQuery::new(&shards, limit, max_bytes);
                // An equal query proves that the prefetched rows come from exactly these locked shards.
                let page = match self.prefetched.take() {
                    Some((guess, page)) if guess == query => page,
                    _ => query.run(&reader, watermarks.of(&shards)).await?,
                };
                let (mut rows, fitted) = reader.complete(page).await?;
                let mut through = i64::MAX;
                if !fitted || rows.len() as i64 == limit {
                    // Stop one id short of the last row, because an unfetched row may have the same id.
                    through = rows.last().map_or(0, |last| last.key.id - 1);
                    self.truncated = true;
                    fairness.record(&rows, self.shards.len());
                }
                if let Some(first_removed) = self.durable.filter(&mut rows, &mut watermarks.fetched) {
                    through = through.min(first_removed - 1);
                    self.truncated |= self.durable.is_truncated();
                }
                all_fitted &= fitted;
                self.scans.push(Scan { shards, through });
                self.rows.extend(rows);
            }
            if !self.requeued_shards.is_empty() {
                let per_shard =
                    ((max_rows - self.rows.len() as i64) / self.requeued_shards.len() as i64).max(1);
                let (rows, fitted) = reader
                    .fetch(&statements.fetch_requeued, &[&self.requeued_shards, &per_shard], max_bytes)
                    .await?;
                if rows.is_empty() && fitted {
                    // No requeued row is still pending, so delete these shards' stale entries in `outbox_recalled`.
                    statements
                        .remove_requeued
                        .execute(
                            client,
                            &[&self.requeued_shards, &None::<Vec<i64>>, &None::<Vec<OffsetDateTime>>],
                        )
                        .await?;
                }
                all_fitted &= fitted;
                self.truncated = true;
                self.rows.extend(rows);
            }
            // If the batch hit its byte limit, lower the next fetch's row limit to the number of rows that fitted. The
            // server would otherwise keep sending the primary keys of rows for which the batch has no room. If all rows
            // fitted, raise the row limit by a quarter.
            *rows_that_fit = if all_fitted {
                rows_that_fit.saturating_add(*rows_that_fit / 4 + 1)
            } else {
                self.rows.len() as i64
            };

            if let Some(blocks) = &mut self.blocks {
                blocks.apply(&mut reader, &ordinary, &mut self.rows).await?;
            }
            if !reader.unreadable.is_empty() {
                self.blocks.get_or_insert_default().unreadable = reader.unreadable;
            }
            Ok(())
        };
        with_heartbeat(client, *idle_timeout, fetch).await
    }

    /// The fetched rows. Each aggregate's rows are in id order.
    pub fn rows(&self) -> Result<Vec<PendingRow<'_>>, Error> {
        Ok(self.rows.iter().map(FetchedRow::decode).collect::<Result<_, _>>()?)
    }

    /// The outbox's stamp, as read under the shard locks. A claim without a stamp fetches no rows.
    #[must_use]
    pub fn stamp(&self) -> Option<&Stamp> {
        self.stamp.as_ref()
    }

    /// Fails if Postgres has ended the claim. Otherwise the claim has held its shards from its start until this call.
    pub async fn check_alive(&self) -> Result<(), Error> {
        Ok(self.session.client.batch_execute("select").await?)
    }

    /// Runs `work` while periodically sending an empty query to Postgres. The queries keep the idle-in-transaction
    /// timeout from ending the claim. A frozen publisher sends no queries, so it still loses its claim.
    pub async fn keep_alive<T>(&self, work: impl Future<Output = T>) -> T {
        with_heartbeat(&self.session.client, self.session.idle_timeout, work).await
    }

    /// Marks the acknowledged rows, records the rejected ones, and commits, which releases the shards. Returns the
    /// number of rows marked.
    ///
    /// # Errors
    /// Returns an error if a statement fails. After an error or a cancellation, the commit may or may not have
    /// happened.
    pub async fn settle(mut self, settlement: Settlement<'_>) -> Result<u64, Error> {
        let blocks = self.blocks.take().unwrap_or_default();
        let Session { client, statements, .. } = &*self.session;
        let acknowledged: Vec<RowKey> = self.rows_at(settlement.acknowledged).map(|row| row.key).collect();
        if !self.requeued_shards.is_empty() {
            let (ids, created) = RowKey::columns(&acknowledged);
            statements.remove_requeued.execute(client, &[&self.requeued_shards, &ids, &created]).await?;
        }
        let to_unblock = blocks.record_rejections(client, statements, &self.rows, settlement).await?;

        // Mark the rows before unblocking the aggregates. Unblocking requeues an aggregate's held rows. In the other
        // order, it would also requeue the retried row that was just sent. If either statement fails, Postgres turns
        // the commit into a rollback.
        let (marked, (), ()) = try_join3(
            update_rows(client, &statements.mark_published, &acknowledged),
            blocks::unblock(client, statements, &to_unblock),
            client.batch_execute("commit"),
        )
        .await?;
        self.session.in_claim = false;

        // Advance the watermarks only if every fetched row was marked. Otherwise the next fetch must read the same ids
        // again.
        if marked == self.rows.len() as u64 {
            for Scan { shards, through } in self.scans {
                self.session.scan.watermarks.advance(shards, through);
            }
        }
        Ok(marked)
    }

    /// The last shard that this claim locked. Start the next claim after it, so that every shard is served in turn.
    #[must_use]
    pub fn last_shard(&self) -> Option<i16> {
        self.shards.last().copied()
    }

    /// The number of fetched rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether no row was fetched.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether the locked shards may have more pending rows than were fetched.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.truncated
    }

    /// Whether the outbox is paused, or no shard was requested.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.idle
    }

    /// Whether this claim has fetched every pending row of the outbox.
    #[must_use]
    pub fn is_exhaustive(&self) -> bool {
        self.shards.len() == SHARDS as usize && !self.truncated
    }

    /// Whether other publishers hold all the requested shards.
    #[must_use]
    pub fn is_shut_out(&self) -> bool {
        !self.idle && self.shards.is_empty()
    }

    /// Whether [`Self::settle`] will unblock an aggregate, park an unreadable row, or flag rows as `held` (waiting
    /// behind a rejected row). Such a claim makes progress even if it sends nothing.
    #[must_use]
    pub fn updates_blocks(&self) -> bool {
        self.blocks.as_ref().is_some_and(Blocks::has_updates)
    }

    pub(crate) fn rows_at(&self, positions: &[usize]) -> impl Iterator<Item = &FetchedRow> {
        positions.iter().filter_map(|position| self.rows.get(*position))
    }
}

async fn with_heartbeat<T>(client: &Client, idle_timeout: Duration, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(idle_timeout / 5, &mut work).await {
            return done;
        }
        // Poll the heartbeat query's future once, which is enough to send the query. Do not wait for the reply, which
        // may be queued behind a large fetch. If the transaction was lost, `settle` reports the error.
        let _reply = futures::FutureExt::now_or_never(client.batch_execute("select"));
    }
}
