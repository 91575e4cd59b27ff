//! Who publishes from the log: one session, with a lock of its own.

use std::collections::HashSet;

use tokio::task::JoinSet;
use tokio_postgres::{Client, Statement, error::SqlState, types::PgLsn};

use super::{
    Mark, Mode,
    changes::Changes,
    lsn,
    marks::{settled, unseen},
    setup::{SlotState, by_login, check, drop_slot, end_with_client, make_slot},
    streams, way,
};
use crate::{
    Error, SessionOptions,
    claim::RowKey,
    connection::{configure_session, connection, drive},
};

/// The lock that makes a session the keeper; until it ends.
const KEEP: &str = "select pg_try_advisory_lock(hashtext('brew_outbox_stream'), 0)";
const LEAVE: &str = "select pg_advisory_unlock(hashtext('brew_outbox_stream'), 0)";

/// What a keeper asks now and then. Rows that can be tried again, or have become pending again.
const LOOK: &str = "
    select c.paused_at is not null,
           exists (select from outbox_blocked where retry_at <= statement_timestamp()),
           (select sum(epoch)::bigint from outbox_shard),
           pg_current_wal_insert_lsn()
      from outbox_control c";

/// How far streams were. Marks that are ahead of this server's log are of another, from which the outbox was copied.
const STATE: &str = "
    select case when marked_lsn <= pg_current_wal_insert_lsn() then marked_lsn end, swept_lsn, swept_epochs
      from outbox_stream";

/// Whether rows with an id up to $1 wait in the table.
const WAITING: &str = "
    select coalesce((
               select o.id
                 from outbox o
                where o.id > (select low from outbox_bound)
                  and o.published_at is null and o.parked_at is null and o.discarded_at is null and not o.held
                order by o.id, o.created_at
                limit 1) <= $1, false)
           or exists (select from outbox_recalled)";

/// Changes whenever the publication or its list of tables is altered.
const PUBLICATION_VERSION: &str = "
    select array(select p.xmin::text || '/' || r.xmin::text
                   from pg_publication p join pg_publication_rel r on r.prpubid = p.oid
                  where p.pubname = 'brew_outbox' and r.prrelid = 'outbox'::regclass)::text";

/// Where a stream begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// Where the one before has ended, if that is known.
    ReadOn,
    /// With the table: it is not known what was sent last.
    Anew,
    /// The same, with another slot: the WAL cannot be read from this one's position, or the publication has changed.
    NewSlot,
}

/// What a keeper sees of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Look {
    /// Nothing is to be published now.
    pub paused: bool,
    /// A row that could not be sent is to be tried again.
    pub due: bool,
    /// Grows when rows become pending again.
    pub epochs: i64,
    /// The end of the server's log.
    pub end: u64,
}

/// A stream that has begun.
pub struct Begun {
    /// What is inserted.
    pub changes: Changes,
    /// What is pending in the table must be published first: what was before the stream is not in it.
    pub sweep: bool,
    /// Up to which position rows may have been published from the table.
    pub swept: u64,
    /// The shards' epochs when that was.
    pub epochs: i64,
}

/// A session that is, or would be, the one that publishes from the log.
pub struct Keeper {
    client: Client,
    /// Ends with the keeper, whatever it waits for.
    _connection: JoinSet<()>,
    options: SessionOptions,
    /// The prepared [`PUBLICATION_VERSION`], and its result when the stream began.
    publication: Option<(Statement, String)>,
}

impl Keeper {
    /// Connects. A keeper that is silent for as long as a claim may be is ended by the server.
    ///
    /// # Errors
    /// As of [`connect`](crate::connect).
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        let (client, connection) = connection(options).await?;
        let mut driving = JoinSet::new();
        driving.spawn(drive(connection));
        let idle = options.idle_in_transaction_timeout.as_millis();
        // A failover may lose what this session writes, because every stream starts by publishing the table.
        let settings = format!("set idle_session_timeout = {idle}; set synchronous_commit = local");
        configure_session(&client, &settings).await?;
        end_with_client(&client).await;
        Ok(Self { client, _connection: driving, options: options.clone(), publication: None })
    }

    /// Whether this session is the keeper, from now on if nobody else is. Once for each session, until it is true.
    ///
    /// # Errors
    /// The session is of no more use; as of all below.
    pub async fn keep(&self) -> Result<bool, Error> {
        Ok(self.client.query_one(KEEP, &[]).await?.try_get(0)?)
    }

    /// As [`way`](crate::way).
    ///
    /// # Errors
    /// The database's.
    pub async fn way(&self) -> Result<(Mode, Option<Error>), Error> {
        way(&self.client).await
    }

    /// What the outbox is like now.
    ///
    /// # Errors
    /// The database's.
    pub async fn look(&self) -> Result<Look, Error> {
        let row = self.client.query_one(LOOK, &[]).await?;
        Ok(Look {
            paused: row.try_get(0)?,
            due: row.try_get(1)?,
            epochs: row.try_get(2)?,
            end: u64::from(row.try_get::<_, PgLsn>(3)?),
        })
    }

    /// Begins: the slot is there and open, whoever read it before does no more, and all shards are the stream's. In
    /// this order, so that nothing is committed between what the table shows then and what the stream says.
    ///
    /// # Errors
    /// [`Error::NotReadyForCdc`], with what to do; the stream's; the database's.
    pub async fn begin(&mut self, begin: Begin) -> Result<Begun, Error> {
        let query = self.client.prepare(PUBLICATION_VERSION).await?;
        let version = self.client.query_one(&query, &[]).await?.try_get(0)?;
        self.publication = Some((query, version));
        let mut found = check(&self.client).await?;
        found.usable()?;
        if let SlotState::Usable { active_pid: Some(pid), .. } | SlotState::Making { pid } = found.slot {
            // Its session has lost the lock that this one has; what it has read it may send, and nobody minds, but the
            // slot is ours.
            by_login(&self.client, "select pg_terminate_backend($1, 5000)", &[&pid]).await?;
        }
        if begin == Begin::NewSlot {
            tracing::warn!(slot = found.slot_name, "recreating the replication slot");
            drop_slot(&self.client, false).await?;
            found.slot = SlotState::Missing;
        }
        let (made, confirmed) = make_slot(&self.client, &found).await?;
        let state = self.client.query_one(STATE, &[]).await?;
        let marked = state.try_get::<_, Option<PgLsn>>(0)?.map(u64::from);
        let swept = state.try_get::<_, Option<PgLsn>>(1)?.map_or(0, u64::from);
        // A slot that is ahead of what is marked is not the one that was read before.
        let resumed = marked.filter(|marked| !made && begin == Begin::ReadOn && confirmed <= *marked);
        let changes = Changes::open(&self.options, &found.slot_name, resumed.unwrap_or(confirmed)).await?;
        if resumed.is_none() {
            self.take_shards().await?;
        }
        Ok(Begun { changes, sweep: resumed.is_none(), swept, epochs: state.try_get(2)? })
    }

    /// Whether the publication was altered since [`Self::begin`]. The stream may then have omitted rows.
    ///
    /// # Errors
    /// The database's.
    pub async fn publication_changed(&self) -> Result<bool, Error> {
        let Some((query, version)) = &self.publication else { return Ok(false) };
        Ok(self.client.query_one(query, &[]).await?.try_get::<_, &str>(0)? != version)
    }

    /// Moves the slot to the end of the WAL without publishing anything, after the stream was closed. The next stream
    /// finds the slot ahead of the marks, and starts by publishing the table.
    ///
    /// # Errors
    /// The database's.
    pub async fn advance_slot(&self) -> Result<(), Error> {
        let slot = check(&self.client).await?.slot_name;
        let release =
            "select pg_terminate_backend(active_pid, 5000) from pg_replication_slots where slot_name = $1";
        by_login(&self.client, release, &[&slot]).await?;
        let advance = "select pg_replication_slot_advance($1, pg_current_wal_flush_lsn())";
        by_login(&self.client, advance, &[&slot]).await.map(drop)
    }

    /// Assigns all shards to the stream, after the claims in progress have ended. The next stream starts by publishing
    /// the table.
    ///
    /// # Errors
    /// The database's.
    pub async fn take_shards(&mut self) -> Result<(), Error> {
        let tx = database::session::begin(&mut self.client).await?;
        tx.batch_execute(
            "update outbox_stream set marked_lsn = null;
             select from outbox_shard order by shard for update;
             update outbox_shard set streamed = true where not streamed",
        )
        .await?;
        tx.commit().await?;
        Ok(())
    }

    /// The highest id that was drawn, or that a row has.
    ///
    /// # Errors
    /// The database's.
    pub async fn highest_id(&self) -> Result<i64, Error> {
        let highest = "select greatest(last_value, (select max(id) from outbox)) from outbox_id_seq";
        Ok(self.client.query_one(highest, &[]).await?.try_get(0)?)
    }

    /// Whether a row up to `id` waits in the table, and could be sent.
    ///
    /// # Errors
    /// The database's.
    pub async fn waits(&self, id: i64) -> Result<bool, Error> {
        Ok(self.client.query_one(WAITING, &[&id]).await?.try_get(0)?)
    }

    /// The aggregates that wait behind a row that cannot be sent.
    ///
    /// # Errors
    /// The database's.
    pub async fn blocked(&self) -> Result<HashSet<String>, Error> {
        let rows = self.client.query("select aggregate_id from outbox_blocked", &[]).await?;
        rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
    }

    /// The table is published: with what the stream says from `marked` on, if given, nothing is missing. Returns the
    /// position up to which the stream may say what was published so. `epochs`: as they were before.
    ///
    /// # Errors
    /// The database's.
    pub async fn swept(&self, marked: Option<u64>, epochs: i64) -> Result<u64, Error> {
        let note = "update outbox_stream
                       set swept_lsn = pg_current_wal_insert_lsn(), swept_epochs = $2,
                           marked_lsn = coalesce($1, marked_lsn)
                    returning swept_lsn";
        let row = self.client.query_one(note, &[&marked.map(lsn), &epochs]).await?;
        Ok(u64::from(row.try_get::<_, PgLsn>(0)?))
    }

    /// The ids of those `rows` that are published, parked, discarded or held. An id that several of them share is
    /// returned only if that is true of all.
    ///
    /// # Errors
    /// The database's.
    pub async fn settled(&self, rows: &[super::Change]) -> Result<HashSet<i64>, Error> {
        let keys: Vec<RowKey> = rows.iter().map(|row| Mark::from(row).key()).collect();
        let settled = settled(&self.client, &keys).await?;
        let pending: HashSet<i64> =
            keys.iter().filter(|key| !settled.contains(key)).map(|key| key.id).collect();
        Ok(keys.iter().map(|key| key.id).filter(|id| !pending.contains(id)).collect())
    }

    /// The ids of those `rows` that the WAL has and the table does not show yet. Their commits may be waiting for a
    /// synchronous standby.
    ///
    /// # Errors
    /// The database's.
    pub async fn unseen(&self, rows: &[Mark]) -> Result<HashSet<i64>, Error> {
        unseen(&self.client, rows).await
    }

    /// Makes itself heard in the log, so that a stream in which nothing happens moves on while others write.
    ///
    /// # Errors
    /// The database's.
    pub async fn beat(&self) -> Result<(), Error> {
        self.client.execute("select pg_logical_emit_message(false, 'brew_outbox', '')", &[]).await?;
        Ok(())
    }

    /// Gives the shards back to whoever polls, and drops the slot, which would keep the server's log for nothing. False
    /// if a keeper still is at work.
    ///
    /// # Errors
    /// The database's; to be done again.
    pub async fn end(&mut self) -> Result<bool, Error> {
        if !streams(&self.client).await? {
            // One may be left of a switch that was taken back before anybody read the log.
            leave_slot(drop_slot(&self.client, true).await)?;
            return Ok(true);
        }
        if !self.keep().await? {
            return Ok(false);
        }
        leave_slot(drop_slot(&self.client, false).await)?;
        let tx = database::session::begin(&mut self.client).await?;
        // What was passed by bounds may be pending.
        tx.batch_execute(
            "update outbox_stream set marked_lsn = null, swept_lsn = null;
             select from outbox_shard order by shard for update;
             update outbox_shard set streamed = false, epoch = epoch + 1 where streamed",
        )
        .await?;
        tx.commit().await?;
        self.client.execute(LEAVE, &[]).await?;
        Ok(true)
    }
}

/// Who may not drop a slot can publish from the table all the same.
pub(super) fn leave_slot(dropped: Result<bool, Error>) -> Result<(), Error> {
    match dropped {
        Err(Error::Session(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            let what = "permission denied to drop the unused replication slot, which still retains WAL";
            tracing::warn!(error = telemetry::chain(&error), "{what}");
            Ok(())
        }
        other => other.map(drop),
    }
}
