//! A publisher's connection to an outbox, and the poll that finds the shards with pending rows. A **claim** is the
//! transaction in which a publisher locks shards and publishes their rows. A shard's **watermark** is the id above
//! which a claim looks for pending rows.

use std::time::Duration;

use futures::future::{try_join, try_join3};
use tokio_postgres::{Client, Error as DbError, Row};

use crate::{
    Error, SessionOptions,
    claim::{Fairness, Observation, Watermarks},
    connection::{configure_session, connect_for_relay},
    shared::{self, LOCK_TIMEOUT_SQL, Sequence},
    statements::Statements,
};

/// The result of a [poll](Session::poll).
#[derive(Debug, Clone, Default)]
pub struct Pending {
    /// The shards that may have rows to publish. Empty while the outbox is paused.
    pub shards: Vec<i16>,
    /// The id of the oldest pending row above the watermark.
    pub oldest_id: Option<i64>,
    /// The number of pending rows, estimated from their ids. It is 0 if fewer than 100 rows are pending.
    pub backlog: i64,
}

/// What a session has learned about its outbox, such as the watermarks. The caller can keep this state while the
/// connection serves other outboxes.
pub struct ScanState {
    pub(crate) watermarks: Watermarks,
    pub(crate) fairness: Fairness,
    /// An estimate of how many rows fit into the size limit of a batch. It caps the row limit of the next fetch.
    pub(crate) rows_that_fit: i64,
    /// Whether the last claim locked all its candidates and fetched all their rows. The next one then expects the same,
    /// and sends its fetch right behind its lock.
    pub(crate) may_prefetch: bool,
}

impl Default for ScanState {
    fn default() -> Self {
        Self {
            watermarks: Watermarks::default(),
            fairness: Fairness::default(),
            rows_that_fit: i64::MAX,
            may_prefetch: false,
        }
    }
}

/// One connection with its prepared statements. Dropping it rolls back an open claim.
///
/// Drop the session after any of its methods, or a method of its claim, has failed.
pub struct Session {
    pub(crate) client: Client,
    pub(crate) statements: Box<Statements>,
    /// The SQL that begins a transaction. Behind a pooler, it also applies the session's settings with `SET LOCAL`.
    pub(crate) begin_sql: String,
    /// Postgres ends a claim that is idle for this long.
    pub(crate) idle_timeout: Duration,
    /// Whether a claim's transaction is open.
    pub(crate) in_claim: bool,
    /// The session claims only the shards that have this value in `outbox_shard.streamed`.
    pub(crate) streamed: Option<bool>,
    /// Whether the connection serves several outboxes in turn. Such a connection has a lock timeout, so that one locked
    /// outbox cannot hold up the others.
    pub(crate) is_shared: bool,
    pub(crate) scan: Box<ScanState>,
}

impl Session {
    /// Connects and prepares the statements.
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        Self::prepare(connect_for_relay(options).await?, options, false).await
    }

    /// Connects like [`Self::connect`], for a connection that several outboxes will use in turn.
    pub async fn connect_shared(options: &SessionOptions) -> Result<Self, Error> {
        Self::prepare(shared::connect(options).await?, options, true).await
    }

    /// Starts a session on `client`, which must be connected to the URL of `options`.
    pub async fn on(client: Client, options: &SessionOptions) -> Result<Self, Error> {
        Self::prepare(client, options, false).await
    }

    async fn prepare(client: Client, options: &SessionOptions, is_shared: bool) -> Result<Self, Error> {
        let names_pooler =
            options.url.parse().is_ok_and(|url: database::ConnectionString| url.names_pooler());
        let statements = Box::new(Statements::new(&client, options.prepared && !names_pooler).await?);
        // Turn off synchronous_commit. If a Postgres crash undoes the marking of a row, the only harm is that the row
        // is sent twice. Set tcp_user_timeout, so that the server ends the claim if the publisher freezes in the middle
        // of receiving rows.
        let mut local_settings = format!(
            "{}set local synchronous_commit = off;
             set local idle_in_transaction_session_timeout = {timeout}; set local tcp_user_timeout = {timeout};",
            include_str!("../sql/plan_settings.sql"),
            timeout = options.idle_in_transaction_timeout.as_millis(),
        );
        if is_shared {
            local_settings += &format!("set local {LOCK_TIMEOUT_SQL};");
        }
        let is_configured = !options.pooled
            && configure_session(&client, &local_settings.replace("set local", "set")).await?;
        let begin_sql = match is_configured {
            true => "begin isolation level read committed".to_owned(),
            false => format!("begin; {}{local_settings}", database::session::transaction_sql()),
        };
        let mut session = Self {
            client,
            statements,
            begin_sql,
            idle_timeout: options.idle_in_transaction_timeout,
            in_claim: false,
            streamed: Some(false),
            is_shared,
            scan: Box::default(),
        };
        let ids = session.in_transaction(session.observe_ids()).await?;
        session.validate_watermarks(&ids).await?;
        Ok(session)
    }

    /// The session's connection.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Replaces the session's `ScanState` when the connection moves to another outbox, and returns the previous state.
    /// Returns `None` if a claim is still open, in which case the session must be dropped.
    pub fn replace_scan_state(&mut self, state: Box<ScanState>) -> Option<Box<ScanState>> {
        let previous = std::mem::replace(&mut self.scan, state);
        (!self.in_claim).then_some(previous)
    }

    /// Returns the state of the id sequence if the last poll found the outbox quiet. Quiet means that no row is
    /// pending, and that no new row can appear until the sequence changes.
    #[must_use]
    pub fn quiet_at(&self) -> Option<Sequence> {
        self.scan.watermarks.quiet_at
    }

    /// The id above which a fetch looks for the pending rows of `shard`.
    #[must_use]
    pub fn watermark(&self, shard: i16) -> i64 {
        self.scan.watermarks.of(&[shard])
    }

    /// Restricts the session to the shards that are assigned to the replication stream. Only the CDC
    /// [`Leader`](crate::cdc::Leader) may use such a session.
    #[must_use]
    pub fn of_stream(mut self) -> Self {
        self.streamed = Some(true);
        self
    }

    /// Restricts the session to the shards of an outbox in connector mode.
    #[must_use]
    pub fn of_connector(mut self) -> Self {
        self.streamed = None;
        self
    }

    /// Finds the shards that have pending rows or a retry that is due, without locking them.
    pub async fn poll(&mut self) -> Result<Pending, Error> {
        self.roll_back_claim().await?;
        loop {
            self.check_open_writers().await?;
            let poll = async {
                self.statements
                    .poll
                    .row(&self.client, &[&self.scan.watermarks.of_all(), &self.streamed])
                    .await
            };
            let (ids, found) = self.in_transaction(try_join(self.observe_ids(), poll)).await?;
            if !self.validate_watermarks(&ids).await? {
                continue;
            }
            let oldest_id: Option<i64> = found.try_get("oldest_id")?;
            self.scan.watermarks.polled(oldest_id, found.try_get("oldest_shard")?);
            let backlog = match (found.try_get("many")?, oldest_id, self.scan.watermarks.newest) {
                (true, Some(oldest), Some(newest)) => newest.id.saturating_sub(oldest).max(0),
                _ => 0,
            };
            return Ok(Pending { shards: found.try_get("shards")?, oldest_id, backlog });
        }
    }

    /// Stores the lowest of this session's shard watermarks, so that other sessions can start from it.
    pub async fn save_watermark(&mut self) -> Result<(), Error> {
        self.roll_back_claim().await?;
        let (watermark, generation) = (self.scan.watermarks.of_all(), self.scan.watermarks.generation);
        self.in_transaction(self.statements.save_watermark.execute(&self.client, &[&watermark, &generation]))
            .await?;
        Ok(())
    }

    /// Whether a rejected row has a retry scheduled. A poll reports that row's shard only when the retry is due.
    pub async fn has_scheduled_retries(&self) -> Result<bool, Error> {
        Ok(self.statements.has_scheduled_retries.row(&self.client, &[]).await?.try_get("exists")?)
    }

    /// Rolls back the transaction of a claim that was dropped without a call to `Claim::settle`.
    pub(crate) async fn roll_back_claim(&mut self) -> Result<(), Error> {
        if self.in_claim {
            self.client.batch_execute("rollback").await?;
            self.in_claim = false;
        }
        Ok(())
    }

    /// Runs `queries` in a short transaction of their own, outside any claim. Behind a pooler, the transaction is
    /// needed to apply the session's settings. The transaction also holds its table locks until the last query ends, so
    /// partition maintenance cannot move rows in the meantime.
    ///
    /// tokio-postgres pipelines joined futures: they take one round trip, and run in the order of the arguments.
    pub(crate) async fn in_transaction<T>(
        &self,
        queries: impl Future<Output = Result<T, DbError>>,
    ) -> Result<T, DbError> {
        Ok(try_join3(
            self.client.batch_execute(&self.begin_sql),
            queries,
            self.client.batch_execute("commit"),
        )
        .await?
        .1)
    }

    pub(crate) async fn observe_ids(&self) -> Result<Row, DbError> {
        let (id, created_at) = self.scan.watermarks.newest.map(|row| (row.id, row.created_at)).unzip();
        self.statements.observe_ids.row(&self.client, &[&id, &created_at]).await
    }

    /// Checks and updates the watermarks, using `ids`, the result of [`Self::observe_ids`]. If row ids may have been
    /// reused, discards the watermarks, rolls back any open claim and returns false. The caller must then start again.
    pub(crate) async fn validate_watermarks(&mut self, ids: &Row) -> Result<bool, Error> {
        let observation = Observation::from_row(ids)?;
        if self.scan.watermarks.ids_were_reused(&observation) {
            tracing::warn!("outbox_id_seq was set back; scanning the whole outbox for pending rows");
            self.roll_back_claim().await?;
            // Increment the counter `outbox_bound.life`, which makes every `Session` discard its watermarks. Sessions
            // notice the change before their next poll or claim, because the counter is part of the `generation` value
            // in `observe_ids.sql`.
            self.in_transaction(
                self.client.batch_execute("update outbox_bound set low = 0, life = life + 1"),
            )
            .await?;
            return Ok(false);
        }
        let same_generation = self.scan.watermarks.generation == observation.generation;
        if !same_generation {
            self.roll_back_claim().await?;
        }
        self.scan.watermarks.observe(&observation);
        Ok(same_generation)
    }

    /// If an open transaction keeps the watermarks from advancing, checks which transactions have written to the
    /// outbox. The watermarks then wait only for those transactions, and not for long transactions on other tables.
    pub(crate) async fn check_open_writers(&mut self) -> Result<(), Error> {
        if self.scan.watermarks.is_held_up() {
            let oldest = self.in_transaction(self.statements.oldest_writer.row(&self.client, &[])).await?;
            self.scan.watermarks.writers_ended_before(oldest.try_get("oldest_xid")?);
        }
        Ok(())
    }
}
