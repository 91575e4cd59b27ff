//! A relay's own connection to an outbox.

use std::time::Duration;

use futures::future::try_join3;
use tokio_postgres::{
    Client, Error as DbError, Row,
    types::{ToSql, Type},
};

use crate::{
    Error, SHARDS,
    bounds::Bounds,
    connection::{Rests, configure_session, connect_resting},
    statements::{Query, Statements},
    take::shards_of,
};

/// How to reach an outbox, and what bounds a claim.
#[derive(Clone)]
pub struct SessionOptions {
    /// `postgres://user:password@host:port/name`, with `sslmode` (by default `prefer`), `sslrootcert`, `sslcert` and
    /// `sslkey` (PKCS#8) as in libpq.
    pub url: String,
    /// How long connecting may take.
    pub connect_timeout: Duration,
    /// Postgres ends a claim whose publisher is silent for so long; must be longer than any send.
    pub idle_in_transaction_timeout: Duration,
    /// A peer that is gone without a word is noticed after about this long.
    pub keepalive: Duration,
    /// Whether statements are prepared once and called by name. Not behind a pooler in transaction mode that does not
    /// keep them (PgBouncer before 1.21): there they are sent as text, and planned each time.
    pub prepared: bool,
    /// Whether `url` is known to lead to a pooler in transaction mode. Settings are then repeated in each transaction.
    /// The session also detects a pooler by itself.
    pub pooled: bool,
}

/// Leaves out the URL, which may contain a password.
impl std::fmt::Debug for SessionOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionOptions")
            .field("prepared", &self.prepared)
            .field("pooled", &self.pooled)
            .finish_non_exhaustive()
    }
}

/// One connection, with its statements prepared. Ends when dropped; an open claim is then rolled back by the
/// server.
pub struct Session {
    pub(crate) client: Client,
    pub(crate) rests: Rests,
    /// Begins a claim's transaction.
    pub(crate) begin: String,
    /// Begins that of a look at what is pending; without a pooler it needs none.
    begin_look: Option<String>,
    /// Has the server end a session that is silent for as long as a claim may be.
    pub(crate) idle: String,
    /// In a box, as the bounds: a relay hands its session on and back each turn.
    pub(crate) statements: Box<Statements>,
    /// A claim was begun and not settled.
    pub(crate) in_claim: bool,
    /// Which ids need not be looked at any more.
    pub(crate) bounds: Box<Bounds>,
    /// Of the shards that a stream publishes, not of the others.
    pub(crate) streamed: bool,
    /// How many rows are known to have no more bytes than a claim takes.
    pub(crate) fit: i64,
    /// Shards that would fill claims alone.
    pub(crate) crowded: Vec<i16>,
    /// The last claim had recalled rows.
    pub(crate) recalled: bool,
    /// How many rows the last claim had.
    pub(crate) taken: u32,
}

impl Session {
    /// Connects and prepares.
    ///
    /// # Errors
    /// A URL that cannot be read, a server that is away or refuses, an outbox that is not migrated.
    pub async fn connect(options: &SessionOptions) -> Result<Self, Error> {
        let (client, rests) = connect_resting(options).await?;
        let statements = Box::new(Statements::new(&client, options.prepared).await?);
        let plans = include_str!("../sql/plan_settings.sql");
        // Losing a mark to a crash of Postgres costs a repeat, never an event: the commit need not wait for the disk.
        // A publisher that is frozen or gone while the server sends it rows is noticed by the last of these alone.
        let settings = format!(
            "{plans}set local synchronous_commit = off;set local idle_in_transaction_session_timeout = {};
             set local tcp_user_timeout = {};",
            options.idle_in_transaction_timeout.as_millis(),
            options.keepalive.as_millis()
        );
        let mut begin = "begin isolation level read committed;".to_owned();
        let mut begin_look = None;
        // Session-level settings save ten statements per batch.
        if options.pooled || !configure_session(&client, &settings.replace("set local", "set")).await? {
            begin_look = Some(format!("begin isolation level read committed read only;{plans}"));
            begin += &settings;
        }
        let idle = format!("set idle_session_timeout = {}", options.idle_in_transaction_timeout.as_millis());
        let bound = client
            .query_typed_one(concat!(include_str!("../sql/bound.sql"), "select low, life from bound"), &[])
            .await?;
        let (in_claim, bounds) = (false, Box::new(Bounds::new(bound.try_get(0)?, bound.try_get(1)?)));
        let (streamed, fit, crowded, recalled) = (false, i64::MAX, Vec::new(), false);
        Ok(Self {
            client,
            rests,
            begin,
            begin_look,
            idle,
            statements,
            in_claim,
            bounds,
            streamed,
            fit,
            crowded,
            recalled,
            taken: 0,
        })
    }

    /// The same, of the shards that a stream publishes: for the [keeper](crate::Keeper) of the stream alone.
    #[must_use]
    pub fn of_stream(self) -> Self {
        Self { streamed: true, ..self }
    }

    /// The shards that may have something to send: those that have, or all where many rows wait. Locks nothing and
    /// writes nothing.
    ///
    /// # Errors
    /// The session is of no more use.
    pub async fn pending_shards(&mut self) -> Result<Vec<i16>, Error> {
        let low = self.bounds.all();
        self.abandon().await?;
        let parameters: [&(dyn ToSql + Sync); 2] = [&low, &self.streamed];
        let row = self.see(&self.statements.pending_shards, &parameters).await?;
        let shards = shards_of(row.try_get(0)?, 0);
        if self.bounds.lives(row.try_get(2)?) {
            return Ok((0..SHARDS).collect());
        }
        self.bounds.watched(row.try_get(3)?, row.try_get(4)?);
        self.bounds.looked(row.try_get(1)?);
        Ok(shards)
    }

    /// The one row of a `query` that only looks.
    async fn see(&self, query: &Query, parameters: &[&(dyn ToSql + Sync)]) -> Result<Row, DbError> {
        let look = query.row(&self.client, parameters);
        let Some(begin) = &self.begin_look else { return look.await };
        // Sent together, run one after the other: one round trip.
        let (begin, end) = (self.client.batch_execute(begin), self.client.batch_execute("commit"));
        Ok(try_join3(begin, look, end).await?.1)
    }

    /// The oldest pending row, by its id, of those from the id `first` on. Passes what was published there.
    ///
    /// # Errors
    /// The session is of no more use.
    pub async fn oldest_from(&mut self, first: i64) -> Result<Option<i64>, Error> {
        self.abandon().await?;
        Ok(self.see(&self.statements.oldest, &[&first]).await?.try_get(0)?)
    }

    /// From which id on the last look has found rows that wait for their first try; none if a claim has come since.
    #[must_use]
    pub fn oldest_pending(&self) -> Option<i64> {
        self.bounds.pending
    }

    /// Writes down, for sessions that begin later, up to which id nothing is to be sent, as far as this one knows.
    ///
    /// # Errors
    /// The session is of no more use.
    pub async fn note_bound(&mut self) -> Result<(), Error> {
        self.abandon().await?;
        // Of the row that is changed, since the outbox may be emptied meanwhile.
        let raise = concat!(
            include_str!("../sql/bound.sql"),
            "update outbox_bound now set low = $1 from bound where now.low < $1 and now.life + begun = $2"
        );
        let known = [(&self.bounds.all() as _, Type::INT8), (&self.bounds.life as _, Type::INT8)];
        self.client.execute_typed(raise, &known).await?;
        Ok(())
    }

    /// Ends a claim that was dropped without being settled, if there is one.
    pub(crate) async fn abandon(&mut self) -> Result<(), Error> {
        if self.in_claim {
            self.client.batch_execute("rollback").await?;
            self.in_claim = false;
        }
        Ok(())
    }

    /// Up to which id a shard is known to have nothing to send.
    #[must_use]
    pub fn low_bound(&self, shard: i16) -> i64 {
        self.bounds.low(shard)
    }

    /// Whether some aggregate waits for another try of a row that could not be sent. Such rows are pending, although
    /// no shard is until their time has come.
    ///
    /// # Errors
    /// The session is of no more use.
    pub async fn waits(&self) -> Result<bool, Error> {
        Ok(self.statements.waits.row(&self.client, &[]).await?.try_get(0)?)
    }
}
