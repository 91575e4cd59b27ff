//! Keeps released APIs working: the old names of renamed items, and adapters that the relay no longer uses.

use std::collections::BTreeMap;

use time::OffsetDateTime;
use tokio_postgres::{Client, types::Type};

use crate::{
    Claim, Error, Leader, Mode, NewEvent, Progress, Session, SessionOptions, StartedStream, StreamStart,
    StreamStatus,
    connection::{Primary, RELAY},
    install::{expected::OUTBOX, history::applied_migrations},
    lane::to_micros,
};

#[doc(hidden)]
#[deprecated(note = "use `append_already_locked`")]
pub use crate::append::append_already_locked as append_all;
#[doc(hidden)]
#[deprecated(note = "use `CdcSetup`")]
pub use crate::cdc::CdcSetup as Found;
#[doc(hidden)]
#[deprecated(note = "use `Leader`")]
pub use crate::cdc::Leader as Keeper;
#[doc(hidden)]
#[deprecated(note = "use `StartedStream`")]
pub use crate::cdc::StartedStream as Begun;
#[doc(hidden)]
#[deprecated(note = "use `StreamStart`")]
pub use crate::cdc::StreamStart as Begin;
#[doc(hidden)]
#[deprecated(note = "use `StreamStatus`")]
pub use crate::cdc::StreamStatus as Look;
#[doc(hidden)]
#[deprecated(note = "use `effective_mode`")]
pub use crate::cdc::effective_mode as way;
#[doc(hidden)]
#[deprecated(note = "use `is_streaming`")]
pub use crate::cdc::is_streaming as streams;
#[doc(hidden)]
#[deprecated(note = "use `MaintenanceOptions`")]
pub use crate::maintenance::MaintenanceOptions as Upkeep;
#[doc(hidden)]
#[deprecated(note = "use `MaintenanceReport`")]
pub use crate::maintenance::MaintenanceReport as Kept;
#[doc(hidden)]
#[deprecated(note = "use `maintain_partitions`")]
pub use crate::maintenance::maintain_partitions as keep;
#[doc(hidden)]
#[deprecated(note = "use `requeue_late_rows`")]
pub use crate::requeue_scan::requeue_late_rows as recall_late;
#[doc(hidden)]
#[deprecated(note = "use `append_already_locked`")]
pub use single_event::append;

/// Defines `append` in its own module, so that `#[deprecated]` applies only to its re-export. rustc does not warn about
/// a deprecated re-export, so programs written for an earlier release still compile with `-D warnings`.
mod single_event {
    use events::OutboxId;
    use sea_orm::{DatabaseTransaction, DbErr};

    use crate::{Error, NewEvent, append_already_locked};

    /// Calls [`append_already_locked`] with one event, and returns its row id.
    ///
    /// # Errors
    /// Returns the same errors as [`append_already_locked`].
    pub async fn append(tx: &DatabaseTransaction, event: NewEvent) -> Result<OutboxId, Error> {
        let ids = append_already_locked(tx, vec![event]).await?;
        ids.first().copied().ok_or_else(|| DbErr::RecordNotInserted.into())
    }
}

impl NewEvent {
    #[doc(hidden)]
    #[deprecated(note = "build a `NewEvent` directly")]
    pub fn of(topic: &str, event: &events::Event, headers: BTreeMap<String, String>) -> Result<Self, Error> {
        Ok(Self {
            aggregate_id: event.order_id().to_string(),
            topic: topic.to_owned(),
            event_type: event.event_type().to_owned(),
            payload: serde_json::to_value(event)?,
            headers,
        })
    }
}

impl Leader {
    #[doc(hidden)]
    #[deprecated(note = "use `try_acquire`")]
    pub async fn keep(&self) -> Result<bool, Error> {
        self.try_acquire().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `effective_mode`")]
    pub async fn way(&self) -> Result<(Mode, Option<Error>), Error> {
        self.effective_mode().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `status`")]
    pub async fn look(&self) -> Result<StreamStatus, Error> {
        self.status().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `start_stream`")]
    pub async fn begin(&mut self, begin: StreamStart) -> Result<StartedStream, Error> {
        self.start_stream(begin).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `has_pending_up_to`")]
    pub async fn waits(&self, id: i64) -> Result<bool, Error> {
        self.has_pending_up_to(id).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `record_sweep`")]
    pub async fn swept(&self, marked: Option<u64>, epochs: i64) -> Result<u64, Error> {
        self.record_sweep(marked, epochs).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `emit_heartbeat`")]
    pub async fn beat(&self) -> Result<(), Error> {
        self.emit_heartbeat().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `hand_over_to_polling`")]
    pub async fn end(&mut self) -> Result<bool, Error> {
        self.hand_over_to_polling().await
    }
}

/// A [`Progress`] record without event ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    /// The rows' ids.
    pub ids: Vec<i64>,
    /// The earliest `created_at` of the rows.
    pub first: OffsetDateTime,
    /// The latest `created_at` of the rows.
    pub last: OffsetDateTime,
}

/// The limits on the size of a claim.
#[derive(Debug, Clone, Copy)]
pub struct ClaimLimits {
    /// The maximum number of shards to lock.
    pub max_shards: i64,
    /// The maximum number of rows to fetch. Rejected rows that are due for a retry do not count towards it.
    pub max_rows: i64,
}

impl Session {
    #[doc(hidden)]
    #[deprecated(note = "use `try_lock_lane`")]
    pub async fn keep_lane(&mut self, lane: i16) -> Result<bool, Error> {
        self.try_lock_lane(lane).await
    }

    /// Marks the rows listed in `sent` as published, and returns the number of rows marked. This is
    /// [`Self::mark_progress`] for records without event ids.
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn catch_up(&mut self, lane: i16, sent: &[Sent], offset: i64) -> Result<u64, Error> {
        let record = |Sent { ids, first, last }: &Sent| Progress {
            ids: ids.clone(),
            first_us: to_micros(*first),
            last_us: to_micros(*last),
            event_ids: Vec::new(),
        };
        Ok(self.mark_progress(lane, &sent.iter().map(record).collect::<Vec<_>>(), offset).await?.marked)
    }

    /// Begins a claim and reads its pending rows, by calling [`Self::lock_shards`] and then [`Claim::fetch`].
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn claim(
        &mut self,
        candidates: &[i16],
        start: i16,
        limits: ClaimLimits,
    ) -> Result<Claim<'_>, Error> {
        self.last_polled_id = None;
        self.lock_and_fetch(candidates, start, limits.max_shards, limits.max_rows).await
    }

    /// Finds the shards that have pending rows with [`Self::poll`], and claims a batch from them with [`Self::claim`].
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn claim_pending(&mut self, start: i16, limits: ClaimLimits) -> Result<Claim<'_>, Error> {
        let shards = self.poll().await?.shards;
        self.claim(&shards, start, limits).await
    }

    /// Calls [`Self::poll`], and returns only the shards that may have rows to publish.
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn pending_shards(&mut self) -> Result<Vec<i16>, Error> {
        let pending = self.poll().await?;
        self.last_polled_id = Some(pending.oldest_id.unwrap_or(self.scan.watermarks.of_all() + 1));
        Ok(pending.shards)
    }

    /// Returns a lower bound on the ids of the pending rows, as of the last call of [`Self::pending_shards`]. Returns
    /// `None` if [`Self::claim`] has run since that call.
    #[must_use]
    pub fn oldest_pending(&self) -> Option<i64> {
        self.last_polled_id
    }

    /// The id of the oldest pending row at or above `first`.
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn oldest_from(&mut self, first: i64) -> Result<Option<i64>, Error> {
        self.roll_back_claim().await?;
        let sql = include_str!("../sql/oldest.sql");
        Ok(self
            .in_transaction(self.client.query_typed_one(sql, &[(&first, Type::INT8)]))
            .await?
            .try_get("min")?)
    }

    /// Stores the lowest of this session's shard watermarks. This is the old name of [`Self::save_watermark`].
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn note_bound(&mut self) -> Result<(), Error> {
        self.save_watermark().await
    }

    /// The watermark of `shard`: the id above which a fetch looks for the shard's pending rows.
    #[must_use]
    pub fn low_bound(&self, shard: i16) -> i64 {
        self.scan.watermarks.of(&[shard])
    }

    /// Whether a rejected row has a retry scheduled. This is the old name of [`Self::has_scheduled_retries`].
    ///
    /// # Errors
    /// Returns an error if a query fails. The session must then be dropped.
    pub async fn waits(&self) -> Result<bool, Error> {
        self.has_scheduled_retries().await
    }
}

impl Claim<'_> {
    /// Returns the ids and the `created_at` range of the rows at `positions` in [`Self::rows`], or `None` if
    /// `positions` is empty. Unlike [`Self::progress`], this method returns no event ids.
    ///
    /// # Errors
    /// This method never returns an error.
    pub fn sent(&self, positions: &[usize]) -> Result<Option<Sent>, Error> {
        let created = || self.rows_at(positions).map(|row| row.key.created_at);
        let ids = self.rows_at(positions).map(|row| row.key.id).collect();
        Ok(created().min().zip(created().max()).map(|(first, last)| Sent { ids, first, last }))
    }

    /// Whether the locked shards may have more pending rows than were fetched. This is the old name of
    /// [`Self::is_truncated`].
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.is_truncated()
    }

    /// Whether committing this claim will flag rows as `held`, unblock an aggregate or park an unreadable row. This is
    /// the old name of [`Self::updates_blocks`].
    #[must_use]
    pub fn moves_others(&self) -> bool {
        self.updates_blocks()
    }
}

/// Lists the missing tables, functions and triggers of the outbox, such as `table outbox_shard`.
///
/// # Errors
/// Returns an error if a query fails.
pub async fn missing_objects(client: &Client) -> Result<Vec<String>, Error> {
    const MIGRATIONS_OF_FIRST_RELEASE: usize = 13;
    let mut applied = applied_migrations(client).await?;
    applied.extend(OUTBOX.migrations().iter().take(MIGRATIONS_OF_FIRST_RELEASE).cloned());
    let drift = OUTBOX.compare(client, &applied).await?;
    let name = |object: &str| match object.split_once(' ')? {
        ("table" | "sequence" | "function", _) => Some(object.to_owned()),
        ("trigger", name) => Some(format!("trigger {}", name.split_once('.')?.1)),
        _ => None,
    };
    Ok(drift.iter().filter(|one| one.is_missing()).filter_map(|one| name(&one.object)).collect())
}

/// Connects to the primary server with the timeouts that a relay uses. The connection ends when the client is dropped.
/// Its queries have no time limit.
///
/// # Errors
/// Returns an error if the URL is invalid, or the server is unreachable, read-only or older than Postgres 14.
pub async fn connect(options: &SessionOptions) -> Result<Client, Error> {
    connect_unwatched(Primary::for_session(options, RELAY)).await
}

/// Connects to the first server in `url` that accepts writes. The client is meant for [`install`](crate::install()).
///
/// # Errors
/// Returns the same errors as [`connect`].
pub async fn connect_to_primary(url: &str) -> Result<Client, Error> {
    connect_unwatched(Primary::for_command(url)).await
}

/// A watched connection supports neither `Client::cancel_token` nor `Client::copy_in`, which a caller may use.
async fn connect_unwatched(primary: Primary) -> Result<Client, Error> {
    let (client, connection) = primary.open_unwatched().await?;
    tokio::spawn(connection);
    Ok(client)
}
