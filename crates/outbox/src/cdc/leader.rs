//! The CDC leader's session. It holds the leader lock and starts the replication stream. When CDC is turned off, it
//! hands the shards back to the polling publishers.

use std::collections::HashSet;

use tokio::task::JoinSet;
use tokio_postgres::{Client, Statement, types::PgLsn};

use super::{
    Change, Changes, Mark, Mode, check_stream, effective_mode, is_streaming,
    marks::{self, SNAPSHOT, Snapshot},
    setup::ensure_exists,
    slot::{self, IfActive, SlotState, query_as_login},
};
use crate::{
    Error, SessionOptions,
    claim::RowKey,
    connection::{configure_session, connect_as_leader},
    kafka::{
        Stamp,
        stamp::{stamp_query, with_stamp},
    },
};

/// The slot from which a new replication stream reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamStart {
    /// Use the existing slot, unless it is missing or lost.
    SameSlot,
    /// Recreate the slot. This is needed if the slot's WAL cannot be read, or if the publication has changed.
    NewSlot,
}

/// The state that the leader has to query, because the replication stream does not carry it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamStatus {
    /// Whether an operator has paused publishing.
    pub paused: bool,
    /// The outbox's stamp. `None` only while it is paused.
    pub stamp: Option<Stamp>,
    /// Whether the retry of a rejected row is due.
    pub due: bool,
    /// The sum of the counters in `outbox_shard.epoch`. It increases when rows become pending again, for example after
    /// a redrive.
    pub epochs: i64,
    /// The LSN of the end of the WAL.
    pub end: u64,
}

/// The result of [`Leader::start_stream`].
pub struct StartedStream {
    /// The rows that were committed after the stream's starting LSN. The caller must first query the table and publish
    /// its pending rows.
    pub changes: Changes,
    /// The end of the WAL at the time of the last sweep. A sweep queries the table for pending rows and publishes them.
    /// Until the stream passes this LSN, it may deliver rows that the sweep has already published.
    pub swept: u64,
    /// The value of [`StreamStatus::epochs`] at the time of the last sweep.
    pub epochs: i64,
}

/// A session that competes for the CDC leader lock. Only the session that holds the lock publishes from the WAL.
///
/// Drop the session after any of its methods has failed.
pub struct Leader {
    client: Client,
    /// The task that runs the connection. Dropping it closes the connection, even during a query.
    _connection: JoinSet<()>,
    options: SessionOptions,
    /// The prepared query `publication_version.sql`, and its result when the stream started.
    publication: Option<(Statement, String)>,
    stamp_query: Statement,
    /// Empty until the stream has started.
    slot_name: String,
}

impl Leader {
    /// Connects without taking the lock. The server ends the session once it has been idle for
    /// [`SessionOptions::idle_in_transaction_timeout`], so a frozen leader loses the lock.
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        let (client, driver) = connect_as_leader(options).await?;
        // Commit without waiting for synchronous standbys, so a failover may lose this session's writes. No event is
        // lost in that case, because the next leader first publishes the table's pending rows.
        configure_session(&client, "set synchronous_commit = local").await?;
        slot::detect_client_disconnect(&client).await;
        Ok(Self {
            stamp_query: client.prepare(&stamp_query()).await?,
            client,
            _connection: driver,
            options: options.clone(),
            publication: None,
            slot_name: String::new(),
        })
    }

    /// Tries to take the CDC leader lock, which lasts as long as the session. Do not call this again after it has
    /// returned true, because Postgres would grant the advisory lock a second time, and one unlock would no longer
    /// release it.
    pub async fn try_acquire(&self) -> Result<bool, Error> {
        let lock = "select pg_try_advisory_lock(hashtext('brew_outbox_stream'), 0)";
        Ok(self.client.query_one(lock, &[]).await?.try_get(0)?)
    }

    /// Returns the mode in which this session's login role can publish the outbox. If CDC is requested but one of its
    /// prerequisites is not met, returns polling together with the reason.
    pub async fn effective_mode(&self) -> Result<(Mode, Option<Error>), Error> {
        effective_mode(&self.client).await
    }

    /// Queries the outbox's current [`StreamStatus`].
    pub async fn status(&self) -> Result<StreamStatus, Error> {
        let sql = with_stamp(include_str!("../../sql/cdc/status.sql"));
        let row = self.client.query_typed_one(&sql, &[]).await?;
        Ok(StreamStatus {
            paused: row.try_get("paused")?,
            stamp: Stamp::from_row(&row)?,
            due: row.try_get("retry_due")?,
            epochs: row.try_get("epochs")?,
            end: u64::from(row.try_get::<_, PgLsn>("wal_end")?),
        })
    }

    /// Queries only the outbox's stamp.
    pub async fn stamp(&self) -> Result<Option<Stamp>, Error> {
        Stamp::from_row(&self.client.query_one(&self.stamp_query, &[]).await?)
    }

    /// Takes over the slot, opens the replication stream, and then assigns all shards to CDC. This order ensures that
    /// no committed row is missed: either the stream delivers the row, or the caller finds it by querying the table for
    /// pending rows afterwards.
    ///
    /// # Errors
    /// Returns [`Error::NotReadyForCdc`] if a prerequisite is not met. Also returns an error if a query or the
    /// replication connection fails.
    pub async fn start_stream(&mut self, start: StreamStart) -> Result<StartedStream, Error> {
        // 1. Remember the publication's version, and check the prerequisites.
        let query = self.client.prepare(include_str!("../../sql/cdc/publication_version.sql")).await?;
        let version = self.client.query_one(&query, &[]).await?.try_get(0)?;
        self.publication = Some((query, version));
        let mut setup = check_stream(&self.client).await?;
        setup.usable()?;
        crate::wal::check_standby_names(&self.client).await?;
        self.slot_name.clone_from(&setup.slot_name);

        // 2. Take over the slot by terminating the session that uses it. A previous leader may still send the rows that
        //    it has read, which only causes duplicates.
        if let SlotState::Usable { active_pid: Some(pid), .. } | SlotState::Making { pid } = setup.slot {
            query_as_login(&self.client, "select pg_terminate_backend($1, 5000)", &[&pid]).await?;
        }
        if start == StreamStart::NewSlot {
            tracing::warn!(slot = setup.slot_name, "recreating the replication slot");
            slot::drop_slot(&self.client, IfActive::Fail).await?;
            setup.slot = SlotState::Missing;
        }
        let confirmed = ensure_exists(&self.client, &setup).await?;

        // 3. Open the stream.
        let stored = self.client.query_one("select swept_lsn, swept_epochs from outbox_stream", &[]).await?;
        let swept = stored.try_get::<_, Option<PgLsn>>("swept_lsn")?.map_or(0, u64::from);
        let changes = Changes::open(&self.options, &setup.slot_name, confirmed).await?;

        // 4. Assign the shards to CDC, so that polling publishers can no longer claim them.
        self.take_shards().await?;
        Ok(StartedStream { changes, swept, epochs: stored.try_get("swept_epochs")? })
    }

    /// Whether the Postgres publication was altered since [`Self::start_stream`]. If so, the replication stream may
    /// have omitted rows.
    pub async fn publication_changed(&self) -> Result<bool, Error> {
        let Some((query, version)) = &self.publication else { return Ok(false) };
        Ok(self.client.query_one(query, &[]).await?.try_get::<_, &str>(0)? != version)
    }

    /// Advances the slot to the end of the WAL without publishing anything. Call it after closing the replication
    /// stream. No row is lost, because the next leader starts by publishing the table's pending rows.
    pub async fn advance_slot(&self) -> Result<(), Error> {
        let slot_name = check_stream(&self.client).await?.slot_name;
        let release =
            "select pg_terminate_backend(active_pid, 5000) from pg_replication_slots where slot_name = $1";
        query_as_login(&self.client, release, &[&slot_name]).await?;
        let advance = "select pg_replication_slot_advance($1, pg_current_wal_flush_lsn())";
        query_as_login(&self.client, advance, &[&slot_name]).await.map(drop)
    }

    /// Waits for polling publishers to release their shard locks, and then assigns all shards to CDC.
    pub async fn take_shards(&mut self) -> Result<(), Error> {
        let tx = database::session::begin(&mut self.client).await?;
        tx.batch_execute(
            "update outbox_stream set marked_lsn = null;
             select from outbox_shard order by shard for update;
             update outbox_shard set streamed = true where not streamed",
        )
        .await?;
        Ok(tx.commit().await?)
    }

    /// Returns the last value of the id sequence, or the highest id in the table if that is greater.
    pub async fn highest_id(&self) -> Result<i64, Error> {
        let sql = "select greatest(last_value, (select max(id) from outbox)) from outbox_id_seq";
        Ok(self.client.query_one(sql, &[]).await?.try_get(0)?)
    }

    /// Whether the table has a pending row with an id up to `id`. Also true if any row is requeued (listed in
    /// `outbox_recalled`).
    pub async fn has_pending_up_to(&self, id: i64) -> Result<bool, Error> {
        let sql = include_str!("../../sql/cdc/has_pending_up_to.sql");
        Ok(self.client.query_one(sql, &[&id]).await?.try_get(0)?)
    }

    /// Returns the ids of the aggregates whose events wait behind a rejected row.
    pub async fn blocked(&self) -> Result<HashSet<String>, Error> {
        let rows = self.client.query("select aggregate_id from outbox_blocked", &[]).await?;
        rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
    }

    /// Records that a sweep has finished. A sweep queries the table for pending rows and publishes them.
    /// Returns the LSN up to which the replication stream may deliver those rows again.
    ///
    /// `marked`, if given, is stored as `outbox_stream.marked_lsn`. Every row that was committed up to that LSN must be
    /// marked already. `epochs` is the value of [`StreamStatus::epochs`] before the sweep.
    pub async fn record_sweep(&self, marked: Option<u64>, epochs: i64) -> Result<u64, Error> {
        let sql = "update outbox_stream
                      set swept_lsn = pg_current_wal_insert_lsn(), swept_epochs = $2,
                          marked_lsn = coalesce($1, marked_lsn)
                   returning swept_lsn";
        let row = self.client.query_one(sql, &[&marked.map(PgLsn::from), &epochs]).await?;
        Ok(u64::from(row.try_get::<_, PgLsn>("swept_lsn")?))
    }

    /// Returns the ids of the `rows` that must not be sent, because they are published, parked, discarded or held. A
    /// held row waits for its own retry, or behind a rejected row. An id that several rows share is returned only if
    /// none of those rows may be sent.
    pub async fn settled(&self, rows: &[Change]) -> Result<HashSet<i64>, Error> {
        let keys: Vec<RowKey> = rows.iter().map(|row| Mark::from(row).key()).collect();
        let settled = marks::settled_keys(&self.client, &keys).await?;
        let pending: HashSet<i64> =
            keys.iter().filter(|key| !settled.contains(key)).map(|key| key.id).collect();
        Ok(keys.iter().map(|key| key.id).filter(|id| !pending.contains(id)).collect())
    }

    /// Returns the ids of the `rows` that are in the WAL but not yet visible in the table. Their commits may be waiting
    /// for a synchronous standby.
    pub async fn unseen(&self, rows: &[Mark]) -> Result<HashSet<i64>, Error> {
        let snapshot = Snapshot::from_row(&self.client.query_typed_one(SNAPSHOT, &[]).await?)?;
        Ok(rows.iter().filter(|row| !snapshot.sees(row.xid)).map(|row| row.id).collect())
    }

    /// Writes a logical decoding message to the WAL, so that the slot can advance while the outbox is idle. The slot
    /// would otherwise retain all the WAL that is written for other tables and databases.
    pub async fn emit_heartbeat(&self) -> Result<(), Error> {
        self.client.execute("select pg_logical_emit_message(false, 'brew_outbox', '')", &[]).await?;
        Ok(())
    }

    /// Fails if Postgres has ended the replication stream. The replication connection would not notice that behind a
    /// proxy which keeps it open.
    pub async fn check_slot_is_read(&self) -> Result<(), Error> {
        match slot::state(&self.client, &self.slot_name).await? {
            SlotState::Usable { active_pid: Some(_), .. } => Ok(()),
            _ => Err(Error::StreamEnded),
        }
    }

    /// Returns the shards to the polling publishers, and drops the slot so that it retains no WAL. Returns false if
    /// another session still holds the leader lock. After an error, the hand-over must be repeated.
    pub async fn hand_over_to_polling(&mut self) -> Result<bool, Error> {
        if !is_streaming(&self.client).await? {
            // Drop any unused slot. One may remain if a switch to CDC was reverted before replication started.
            slot::drop_if_permitted(&self.client, IfActive::Keep).await?;
            return Ok(true);
        }
        if !self.try_acquire().await? {
            return Ok(false);
        }
        slot::drop_if_permitted(&self.client, IfActive::Fail).await?;
        let tx = database::session::begin(&mut self.client).await?;
        // Increment each shard's `epoch`, which signals that rows below the watermarks may be pending.
        tx.batch_execute(
            "update outbox_stream set marked_lsn = null, swept_lsn = null;
             select from outbox_shard order by shard for update;
             update outbox_shard set streamed = false, epoch = epoch + 1 where streamed",
        )
        .await?;
        tx.commit().await?;
        self.client.execute("select pg_advisory_unlock(hashtext('brew_outbox_stream'), 0)", &[]).await?;
        Ok(true)
    }
}
