//! The session of the replica that reads a connector's slot. It holds the slot's advisory lock and makes every write
//! of the stream. A replica that has lost the lock therefore cannot store a position or spill an event.

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use pgwire_replication::{Lsn, PgWireError, ReplicationConfig};
use postgres_protocol::escape::escape_identifier;
use time::OffsetDateTime;
use tokio::task::JoinSet;
use tokio_postgres::{
    Client, Statement,
    types::{PgLsn, Type},
};

use super::{
    Definition, Inserted, Progress, Reader, SourceRow, SpillRow, UNKNOWN_KEY, Unsent, not_ready,
    rows::CapturedRow, state::State, transcode::Transcoder,
};
use crate::{
    Error, SessionOptions,
    cdc::{
        SlotState,
        marks::{SNAPSHOT, Snapshot},
        slot,
    },
    connection::{configure_session, connect_as_leader},
    kafka::{Stamp, stamp::with_stamp},
    wal::{Encoding, may_be_synchronous},
};

/// The advisory lock of the slot `$1`.
pub(super) const LOCK: &str = "hashtext('brew_connector'), hashtext($1)";
/// The library's own buffer counts messages, and each can be a row of any size.
const BUFFER_MESSAGES: usize = 2;
/// Postgres's own limit. The publication can deliver any table's rows.
const MAX_MESSAGE_BYTES: usize = 1 << 30;
/// How soon a confirmed LSN is reported to the server.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Drop the leader after any of its methods has failed.
pub struct Leader {
    client: Client,
    /// Dropping this closes the connection, even during a query.
    _connection: JoinSet<()>,
    state: State,
    observe: Statement,
    /// `None` if the stream's text is UTF-8.
    transcoder: Option<Transcoder>,
    /// Whether a confirmation on the open stream could make it a synchronous standby.
    may_be_synchronous: bool,
    /// Each `restart_lsn` gets one attempt, because an open transaction can hold it.
    reopened_at: Option<PgLsn>,
    /// The process id of this replica's WAL sender.
    sender: Option<i32>,
    is_slot_released: bool,
    /// The spill's pending rows are above this id. `None` while the spill is known to have no unsent row.
    watermark: Option<i64>,
}

/// The result of [`Leader::observe`].
pub struct Visibility {
    /// Whether the rows' transactions are visible to other sessions.
    pub is_visible: bool,
    /// Whether an operator has paused publishing.
    pub is_paused: bool,
    /// The outbox's stamp. `None` only while it is paused.
    pub stamp: Option<Stamp>,
}

/// A position that Postgres has stored.
#[derive(Clone, Copy)]
pub struct Checkpoint {
    /// The LSN at which the stream would resume.
    pub lsn: u64,
    /// An LSN after the commit that stored the position.
    pub commit_lsn: u64,
    /// A time before that commit, on the database's clock.
    pub stored_at: OffsetDateTime,
}

impl Leader {
    /// Waits for the slot's lock, and calls `stand_by` each time that another replica has it.
    pub async fn acquire<F: Future>(
        options: &SessionOptions,
        definition: &Definition,
        stand_by: impl Fn() -> F,
    ) -> Result<Self, Error> {
        let (client, driver) = connect_as_leader(options).await?;
        // Commits need not wait for a standby, because the relay confirms a position only once it is `replicated`.
        if !configure_session(&client, "set synchronous_commit = local").await? {
            return Err(not_ready(
                "connector mode cannot use a pooler",
                "point direct_url at Postgres itself",
            ));
        }
        super::check_spill_grant(&client).await?;
        slot::detect_client_disconnect(&client).await;
        let lock = format!("select pg_try_advisory_lock({LOCK})");
        while !client.query_one(&lock, &[&definition.slot]).await?.try_get(0)? {
            stand_by().await;
        }
        let state = State::load(&client).await?;
        let mut state =
            state.ok_or(Error::Invalid { field: "outbox_stream", rule: "hold the stream's position" })?;
        if state.definition != *definition {
            state.redefine(&client, definition).await?;
        }
        let observe = format!(
            "select paused_at is not null as is_paused, :stamp as stamp, s.* from outbox_control, ({SNAPSHOT}) s"
        );
        let observe = client.prepare(&with_stamp(&observe)).await?;
        // The publication's name is sent in UTF-8.
        let transcoder = Transcoder::new(&client).await?.filter(|_| definition.publication.is_ascii());
        Ok(Self {
            client,
            _connection: driver,
            state,
            observe,
            transcoder,
            may_be_synchronous: false,
            reopened_at: None,
            sender: None,
            is_slot_released: false,
            watermark: Some(0),
        })
    }

    /// Opens the stream at the stored position. Fails while any other session reads the slot.
    pub async fn open(&mut self, options: &SessionOptions) -> Result<Reader, Error> {
        self.check().await?;
        self.may_be_synchronous = may_be_synchronous(&self.client).await?;

        let encoding = if self.transcoder.is_some() { Encoding::Database } else { Encoding::Utf8 };
        let reader = open_stream(options, &self.state.definition, self.state.progress.lsn, encoding).await?;

        if !reader.sender.shares_server_with(&self.client).await? {
            return Err(not_ready(
                "the stream and the leader's session have reached different servers",
                "if this outlasts a failover, point direct_url at the primary",
            ));
        }
        self.sender = Some(reader.sender.pid);

        // Check again, because another reader could advance the slot until now.
        if let SlotState::Usable { confirmed, .. } = self.check().await? {
            self.state.progress.lsn = self.state.progress.lsn.max(confirmed);
        }
        Ok(reader)
    }

    /// The progress as it was last stored.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.state.progress
    }

    /// Reads the slot's state.
    pub async fn slot(&self) -> Result<SlotState, Error> {
        slot::state(&self.client, &self.state.definition.slot).await
    }

    /// Whether the stream must never confirm. Postgres chooses synchronous standbys among the streams that have.
    #[must_use]
    pub fn may_be_synchronous(&self) -> bool {
        self.may_be_synchronous
    }

    /// Whether the WAL sender had ended at the last store. Behind a proxy, the stream itself may never notice that.
    #[must_use]
    pub fn is_slot_released(&self) -> bool {
        self.is_slot_released
    }

    /// Waits until the closed stream has released the slot, and confirms `lsn`.
    pub async fn advance_slot(&self, lsn: u64) -> Result<(), Error> {
        let name = &self.state.definition.slot;
        let release = "select pg_terminate_backend(active_pid, 5000) from pg_replication_slots
                        where slot_name = $1 and active_pid = $2";
        slot::query_as_login(&self.client, release, &[name, &self.sender]).await?;

        let advance = "select pg_replication_slot_advance(slot_name, $2) from pg_replication_slots
                        where slot_name = $1 and confirmed_flush_lsn < $2";
        slot::query_as_login(&self.client, advance, &[name, &PgLsn::from(lsn)]).await.map(drop)
    }

    /// Whether the slot nears `max_slot_wal_keep_size` with WAL that a new stream would release. Postgres keeps one
    /// candidate for `restart_lsn`, so it skips the positions that a stream decodes far ahead of its confirmations.
    pub async fn needs_reopening(&mut self) -> Result<bool, Error> {
        let sql = "select restart_lsn from pg_replication_slots
                    where slot_name = $1 and 2 * (confirmed_flush_lsn - restart_lsn) > safe_wal_size";
        let Some(row) =
            self.client.query_typed_opt(sql, &[(&self.state.definition.slot, Type::NAME)]).await?
        else {
            return Ok(false);
        };

        let restart_lsn: PgLsn = row.try_get("restart_lsn")?;
        Ok(self.reopened_at.replace(restart_lsn) != Some(restart_lsn))
    }

    /// The LSN up to which commits survive a failover that keeps the slot.
    pub async fn replicated(&self) -> Result<u64, Error> {
        let sql = include_str!("../../sql/connector/replicated.sql");
        let row = self.client.query_typed_one(sql, &[(&self.state.definition.slot, Type::NAME)]).await?;
        Ok(row.try_get::<_, PgLsn>(0)?.into())
    }

    /// Stops the stream for good if `error` shows that Postgres cannot decode the WAL after `progress`.
    pub async fn read_failed(&mut self, error: &Error, progress: Progress) -> Result<(), Error> {
        if is_undecodable(error) {
            self.check().await?;
            self.state.progress = progress;
            self.state.is_undecodable = true;
            self.check().await?;
        }
        Ok(())
    }

    /// Stores any new gap. Fails if the stream must stop.
    async fn check(&mut self) -> Result<SlotState, Error> {
        let (slot, catalog) = try_join(self.slot(), self.state.catalog(&self.client)).await?;
        let known = self.state.describe_gaps().len();
        let checked = self.state.check(&slot, &catalog);

        let gaps = self.state.describe_gaps();
        if checked.is_err() || gaps.len() > known {
            self.state.save(&self.client).await?;
        }
        if let Some(fix) = checked? {
            for gap in gaps.iter().skip(known) {
                tracing::error!(
                    slot = self.state.definition.slot,
                    fix,
                    "the stream continues after a gap: {gap}"
                );
            }
        }
        Ok(slot)
    }

    /// Whether `accept-gap` waits for this leader's lock.
    pub async fn is_lock_wanted(&self) -> Result<bool, Error> {
        let waiters = include_str!("../../sql/connector/lock_waiters.sql");
        Ok(self.state.has_gaps() && !self.client.query_typed(waiters, &[]).await?.is_empty())
    }

    /// Returns whether the transactions of all `rows` are visible.
    pub async fn observe(&self, rows: &[Inserted]) -> Result<Visibility, Error> {
        let found = self.client.query_one(&self.observe, &[]).await?;
        let snapshot = Snapshot::from_row(&found)?;
        let is_visible = rows.iter().all(|row| snapshot.sees(row.transaction.xid));
        Ok(Visibility { is_visible, is_paused: found.try_get("is_paused")?, stamp: Stamp::from_row(&found)? })
    }

    /// Queries only the outbox's stamp.
    pub async fn stamp(&self) -> Result<Option<Stamp>, Error> {
        Stamp::from_row(&self.client.query_one(&self.observe, &[]).await?)
    }

    /// Leaves out the rows of tables that are not captured.
    pub async fn decode<'r>(&mut self, rows: &'r [Inserted]) -> Result<Vec<SourceRow<'r>>, Error> {
        for row in rows {
            if row.relation.table.get().is_none() {
                self.describe(row).await?;
            }
        }

        let captured = rows.iter().filter_map(Inserted::captured);
        match &self.transcoder {
            None => captured.map(CapturedRow::decode).collect(),
            Some(transcoder) => {
                let conversions: Vec<_> = captured.map(|row| transcoder.decode(&self.client, row)).collect();
                try_join_all(conversions).await
            }
        }
    }

    async fn describe(&mut self, row: &Inserted) -> Result<(), Error> {
        let mut message = row.relation.message.clone();
        if let Some(transcoder) = &self.transcoder {
            transcoder.convert_names(&self.client, &mut message).await?;
        }

        let known = &mut self.state.capture.tables;
        let table =
            self.state.definition.describe(&self.client, known, serde_json::to_value(&message)?).await?;
        if table.is_some() && !known.contains(&message.id) {
            known.push(message.id);
        }
        row.relation.table.get_or_init(|| table);
        Ok(())
    }

    /// Finds the spilled rows that new events of `aggregates` must not overtake.
    pub async fn unsent(&mut self, aggregates: &[&str]) -> Result<Unsent, Error> {
        let Some(watermark) = self.watermark else { return Ok(Unsent::default()) };
        let tx = database::session::begin(&mut self.client).await?;
        tx.batch_execute(include_str!("../../sql/plan_settings.sql")).await?;
        let row = tx
            .query_one(
                include_str!("../../sql/connector/unsent.sql"),
                &[&watermark, &aggregates, &UNKNOWN_KEY],
            )
            .await?;
        tx.commit().await?;
        let next_sendable: Option<i64> = row.try_get("next_sendable")?;
        let has_unsent = next_sendable.is_some() || row.try_get("has_blocks")?;
        self.watermark = has_unsent.then_some(row.try_get("watermark")?);
        Ok(Unsent {
            next_sendable,
            blocked: row.try_get::<_, Vec<String>>("blocked")?.into_iter().collect(),
            has_unknown_key: row.try_get("has_unknown_key")?,
        })
    }

    /// Spills `rows` and stores `progress` in one durable transaction.
    pub async fn store(&mut self, progress: Progress, rows: &[SpillRow]) -> Result<Checkpoint, Error> {
        // A released slot does not prevent the store, because this session's lock excludes other leaders.
        self.is_slot_released = match self.check().await? {
            SlotState::Usable { active_pid: None, .. } => true,
            SlotState::Usable { active_pid, .. } if active_pid == self.sender => false,
            _ => return Err(Error::StreamEnded),
        };
        if !self.may_be_synchronous {
            crate::wal::check_standby_names(&self.client).await?;
        }

        self.state.progress = progress;
        let state = serde_json::to_value(&self.state)?;
        let aggregates: Vec<_> = rows.iter().map(|row| &row.aggregate_id).collect();
        let topics: Vec<_> = rows.iter().map(|row| &row.topic).collect();
        let event_ids: Vec<_> = rows.iter().map(|row| row.event_id).collect();
        let event_types: Vec<_> = rows.iter().map(|row| &row.event_type).collect();
        let payloads: Vec<_> = rows.iter().map(|row| &row.payload).collect();
        let headers: Vec<_> = rows.iter().map(|row| &row.headers).collect();
        let sql = include_str!("../../sql/connector/store.sql");
        let parameters = [
            (&state as _, Type::JSONB),
            (&aggregates as _, Type::TEXT_ARRAY),
            (&topics as _, Type::TEXT_ARRAY),
            (&event_ids as _, Type::UUID_ARRAY),
            (&event_types as _, Type::TEXT_ARRAY),
            (&payloads as _, Type::TEXT_ARRAY),
            (&headers as _, Type::JSONB_ARRAY),
        ];
        let stored = self.client.query_typed_one(sql, &parameters).await?;

        if let Some(first_id) = stored.try_get::<_, Option<i64>>("first_id")? {
            self.watermark = Some(self.watermark.unwrap_or(i64::MAX).min(first_id - 1));
        }
        let commit_lsn = wal_end(&self.client).await?;
        Ok(Checkpoint { lsn: progress.lsn, commit_lsn, stored_at: stored.try_get("stored_at")? })
    }
}

pub(super) async fn wal_end(client: &Client) -> Result<u64, Error> {
    let row = client.query_typed_one("select pg_current_wal_flush_lsn()", &[]).await?;
    Ok(row.try_get::<_, PgLsn>(0)?.into())
}

/// Starts reading the slot at `lsn`, and confirms nothing.
pub(super) async fn open_stream(
    options: &SessionOptions,
    definition: &Definition,
    lsn: u64,
    encoding: Encoding,
) -> Result<Reader, Error> {
    let settings = format!(
        "-c wal_sender_timeout={} -c datestyle=ISO -c timezone=UTC -c bytea_output=hex",
        options.idle_in_transaction_timeout.as_millis()
    );
    let configure = |config: ReplicationConfig| {
        config
            .with_start_lsn(Lsn::from_u64(lsn))
            // Postgres ignores a confirmation of 0.
            .with_ack_lsn(Lsn::from_u64(0))
            .with_buffer_size(BUFFER_MESSAGES)
            .with_max_message_size(MAX_MESSAGE_BYTES)
            .with_status_interval(STATUS_INTERVAL)
            .with_wakeup_interval(Duration::from_secs(1))
            .with_options(&settings)
    };

    let slot = escape_identifier(&definition.slot);
    let publication = escape_identifier(&definition.publication);
    Reader::open(options, &slot, &publication, encoding, configure).await
}

/// Whether the stream has failed because its publication did not exist.
pub(super) fn is_undecodable(error: &Error) -> bool {
    matches!(error, Error::Stream(PgWireError::Server(reason)) if reason.contains("SQLSTATE 42704"))
}
