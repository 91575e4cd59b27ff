//! The statements of a publisher's session, either prepared or sent as text.

use std::{pin::pin, sync::LazyLock};

use database::with_incarnation;
use futures::TryStreamExt;
use tokio_postgres::{
    Client, Error, Row, Statement,
    types::{ToSql, Type},
};

use crate::kafka::stamp::with_stamp;

static CLAIM_STATE: LazyLock<String> = LazyLock::new(|| with_stamp(include_str!("../sql/claim_state.sql")));
static OBSERVE_IDS: LazyLock<String> =
    LazyLock::new(|| with_incarnation(include_str!("../sql/observe_ids.sql")));
static SAVE_WATERMARK: LazyLock<String> =
    LazyLock::new(|| with_incarnation(include_str!("../sql/save_watermark.sql")));

/// A statement and the types of its parameters.
pub(crate) struct Query {
    sql: &'static str,
    types: &'static [Type],
    /// The prepared statement, or `None` if the statement is sent as text and planned each time.
    named: Option<Statement>,
}

/// The parameter types of `mark_published.sql` and `hold.sql`.
const KEYS: &[Type] = &[Type::INT8_ARRAY, Type::TIMESTAMPTZ, Type::TIMESTAMPTZ, Type::TIMESTAMPTZ_ARRAY];

type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

impl Query {
    async fn new(
        client: &Client,
        prepared: bool,
        sql: &'static str,
        types: &'static [Type],
    ) -> Result<Self, Error> {
        let named = if prepared { Some(client.prepare_typed(sql, types).await?) } else { None };
        Ok(Self { sql, types, named })
    }

    pub(crate) async fn mark_published(client: &Client, prepared: bool) -> Result<Self, Error> {
        Self::new(client, prepared, include_str!("../sql/mark_published.sql"), KEYS).await
    }

    pub(crate) async fn rows(&self, client: &Client, parameters: Parameters<'_>) -> Result<Vec<Row>, Error> {
        match &self.named {
            Some(named) => client.query(named, parameters).await,
            None => client.query_typed(self.sql, &self.typed(parameters)).await,
        }
    }

    /// Runs the query and reads its rows up to `max_bytes`, but at least one row. Any further rows are discarded.
    /// Returns the rows, and whether all of them fitted.
    pub(crate) async fn rows_within(
        &self,
        client: &Client,
        parameters: Parameters<'_>,
        max_bytes: usize,
    ) -> Result<(Vec<Row>, bool), Error> {
        let stream = match &self.named {
            Some(named) => client.query_raw(named, parameters.iter().copied()).await?,
            None => client.query_typed_raw(self.sql, self.typed(parameters)).await?,
        };
        let mut stream = pin!(stream);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(row) = stream.try_next().await? {
            bytes += row.raw_size_bytes();
            if bytes > max_bytes && !rows.is_empty() {
                return Ok((rows, false));
            }
            rows.push(row);
        }
        Ok((rows, true))
    }

    pub(crate) async fn row(&self, client: &Client, parameters: Parameters<'_>) -> Result<Row, Error> {
        match &self.named {
            Some(named) => client.query_one(named, parameters).await,
            None => client.query_typed_one(self.sql, &self.typed(parameters)).await,
        }
    }

    /// Runs the statement, and returns the number of rows changed.
    pub(crate) async fn execute(&self, client: &Client, parameters: Parameters<'_>) -> Result<u64, Error> {
        match &self.named {
            Some(named) => client.execute(named, parameters).await,
            None => client.execute_typed(self.sql, &self.typed(parameters)).await,
        }
    }

    fn typed<'a>(&self, parameters: Parameters<'a>) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
        parameters.iter().copied().zip(self.types.iter().cloned()).collect()
    }
}

/// The statements that a session runs. Each field's SQL is in the file of the same name in `sql/`.
pub(crate) struct Statements {
    pub(crate) observe_ids: Query,
    pub(crate) oldest_writer: Query,
    pub(crate) save_watermark: Query,
    pub(crate) poll: Query,
    pub(crate) flush_wal: Query,
    pub(crate) lock_shards: Query,
    pub(crate) claim_state: Query,
    pub(crate) fetch_pending: Query,
    pub(crate) fetch_requeued: Query,
    pub(crate) load_rows: Query,
    pub(crate) remove_requeued: Query,
    pub(crate) mark_published: Query,
    pub(crate) blocked: Query,
    pub(crate) fetch_blocking_rows: Query,
    pub(crate) hold: Query,
    pub(crate) schedule_retry: Query,
    pub(crate) park: Query,
    pub(crate) unblock: Query,
    pub(crate) has_scheduled_retries: Query,
}

impl Statements {
    pub(crate) async fn new(client: &Client, prepared: bool) -> Result<Self, Error> {
        let query = async |sql, types| Query::new(client, prepared, sql, types).await;
        Ok(Self {
            observe_ids: query(OBSERVE_IDS.as_str(), &[Type::INT8, Type::TIMESTAMPTZ]).await?,
            oldest_writer: query(include_str!("../sql/oldest_writer.sql"), &[]).await?,
            save_watermark: query(SAVE_WATERMARK.as_str(), &[Type::INT8, Type::INT8]).await?,
            poll: query(include_str!("../sql/poll.sql"), &[Type::INT8, Type::BOOL]).await?,
            flush_wal: query(include_str!("../sql/flush_wal.sql"), &[Type::INT8, Type::INT8]).await?,
            lock_shards: query(
                include_str!("../sql/lock_shards.sql"),
                &[Type::INT2_ARRAY, Type::BOOL, Type::INT2, Type::INT8],
            )
            .await?,
            claim_state: query(CLAIM_STATE.as_str(), &[]).await?,
            fetch_pending: query(
                include_str!("../sql/fetch_pending.sql"),
                &[Type::INT8, Type::INT8, Type::INT8],
            )
            .await?,
            fetch_requeued: query(include_str!("../sql/fetch_requeued.sql"), &[Type::INT2_ARRAY, Type::INT8])
                .await?,
            load_rows: query(
                include_str!("../sql/load_rows.sql"),
                &[Type::INT8_ARRAY, Type::TIMESTAMPTZ_ARRAY, Type::INT8],
            )
            .await?,
            remove_requeued: query(
                include_str!("../sql/remove_requeued.sql"),
                &[Type::INT2_ARRAY, Type::INT8_ARRAY, Type::TIMESTAMPTZ_ARRAY],
            )
            .await?,
            mark_published: Query::mark_published(client, prepared).await?,
            blocked: query(include_str!("../sql/blocked.sql"), &[Type::INT2_ARRAY, Type::TEXT_ARRAY]).await?,
            fetch_blocking_rows: query(include_str!("../sql/fetch_blocking_rows.sql"), &[Type::TEXT_ARRAY])
                .await?,
            hold: query(include_str!("../sql/hold.sql"), KEYS).await?,
            schedule_retry: query(
                include_str!("../sql/schedule_retry.sql"),
                &[Type::INT8, Type::TIMESTAMPTZ, Type::TEXT, Type::INT8],
            )
            .await?,
            park: query(
                include_str!("../sql/park.sql"),
                &[Type::INT8, Type::TIMESTAMPTZ, Type::TEXT, Type::BOOL],
            )
            .await?,
            unblock: query(include_str!("../sql/unblock.sql"), &[Type::TEXT_ARRAY]).await?,
            has_scheduled_retries: query(include_str!("../sql/has_scheduled_retries.sql"), &[]).await?,
        })
    }
}
