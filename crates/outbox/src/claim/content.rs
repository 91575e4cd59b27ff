//! Reads the content of a batch's rows, within the batch's size limit.
//!
//! A fetch returns the content of small rows, but only the primary keys of larger rows. A second statement loads as
//! many of the larger rows as fit in the batch. That statement runs in a savepoint, because a row can be
//! **unreadable**: its text cannot be converted to UTF-8, or its TOAST data is damaged. The batch then ends before the
//! unreadable row. That row is parked when it becomes the first row of a later fetch.

use futures::future::join3;
use tokio_postgres::{Client, Error as DbError, types::ToSql};

use super::{FetchedRow, RowKey};
use crate::statements::{Query, Statements};

/// The start of the stored reason for a row that Postgres cannot read.
pub const UNREADABLE: &str = "the row cannot be read";

/// The size limit of a batch. A single row may exceed it. A batch needs twice its size in memory, because the Kafka
/// producer keeps its own copy.
pub(super) const MAX_BYTES: usize = 8 << 20;

/// The result of a fetch, which still lacks the content of the larger rows.
pub(super) struct Page {
    rows: Vec<FetchedRow>,
    /// Whether the size limit cut off no row.
    fitted: bool,
    /// The bytes that are left for the larger rows.
    room: usize,
}

/// Runs the fetches of one claim.
pub(super) struct Reader<'s> {
    pub(super) client: &'s Client,
    pub(super) statements: &'s Statements,
    /// The unreadable rows to park, each with Postgres's error message. A row is listed only if it came first in its
    /// fetch. This ensures that no pending row of the same aggregate precedes a parked row.
    pub(super) unreadable: Vec<(RowKey, String)>,
}

impl Reader<'_> {
    /// Runs `query`, and returns its rows with their content, up to about `max_bytes`. Also returns whether the content
    /// of all the query's rows was read.
    pub(super) async fn fetch(
        &mut self,
        query: &Query,
        parameters: &[&(dyn ToSql + Sync)],
        max_bytes: usize,
    ) -> Result<(Vec<FetchedRow>, bool), DbError> {
        let page = self.query(query, parameters, max_bytes).await?;
        self.complete(page).await
    }

    /// The first half of [`Self::fetch`], which is a single statement.
    pub(super) async fn query(
        &self,
        query: &Query,
        parameters: &[&(dyn ToSql + Sync)],
        max_bytes: usize,
    ) -> Result<Page, DbError> {
        let (rows, fitted) = query.rows_within(self.client, parameters, max_bytes).await?;
        let room = max_bytes.saturating_sub(rows.iter().map(|row| row.raw_size_bytes()).sum());
        Ok(Page { rows: FetchedRow::all(rows)?, fitted, room })
    }

    /// The second half of [`Self::fetch`].
    pub(super) async fn complete(&mut self, page: Page) -> Result<(Vec<FetchedRow>, bool), DbError> {
        let Page { mut rows, fitted, room } = page;
        let keys: Vec<RowKey> = rows.iter().filter(|row| !row.loaded).map(|row| row.key).collect();
        if keys.is_empty() {
            return Ok((rows, fitted));
        }
        let mut loaded = match self.load(&keys, room).await? {
            Ok(loaded) => loaded.into_iter(),
            Err(error) => {
                let first = rows.first().filter(|row| !row.loaded);
                self.unreadable.extend(first.map(|row| (row.key, format!("{UNREADABLE}: {error}"))));
                Vec::new().into_iter()
            }
        };
        for row in rows.iter_mut().filter(|row| !row.loaded) {
            let Some(whole) = loaded.next().filter(|whole| whole.key == row.key) else { break };
            *row = whole;
        }
        let first_gap = rows.iter().position(|row| !row.loaded);
        rows.truncate(first_gap.unwrap_or(rows.len()));
        Ok((rows, fitted && first_gap.is_none()))
    }

    /// Loads the content of the rows with `keys`, in order, up to about `max_bytes` but at least one row. If a row is
    /// unreadable, tries again with the first half of the keys. Returns `Ok(Err(message))` if the first row is
    /// unreadable.
    async fn load(
        &self,
        mut keys: &[RowKey],
        max_bytes: usize,
    ) -> Result<Result<Vec<FetchedRow>, String>, DbError> {
        loop {
            let ((ids, created), limit) = (RowKey::columns(keys), max_bytes as i64);
            let parameters: [&(dyn ToSql + Sync); 3] = [&ids, &created, &limit];
            let load = self.statements.load_rows.rows_within(self.client, &parameters, max_bytes);
            match try_read(self.client, load).await? {
                Ok((rows, _)) => return FetchedRow::all(rows).map(Ok),
                Err(_) if keys.len() > 1 => keys = &keys[..keys.len() / 2],
                Err(error) => return Ok(Err(error)),
            }
        }
    }
}

/// Runs `query` in a savepoint. If Postgres cannot read the stored data, returns `Ok(Err(message))`, and the
/// transaction stays usable.
pub(super) async fn try_read<T>(
    client: &Client,
    query: impl Future<Output = Result<T, DbError>>,
) -> Result<Result<T, String>, DbError> {
    let end = client.batch_execute("rollback to savepoint reading; release savepoint reading");
    let (begun, result, ended) = join3(client.batch_execute("savepoint reading"), query, end).await;
    begun.and(ended)?;
    let Err(error) = result else { return result.map(Ok) };
    // These SQLSTATE classes mean that the data is unreadable: 22 (data exception), 54 (program limit exceeded) and XX
    // (internal error, which includes corruption).
    match error
        .as_db_error()
        .filter(|server| matches!(server.code().code().get(..2), Some("22" | "54" | "XX")))
    {
        Some(server) => Ok(Err(server.message().to_owned())),
        None => Err(error),
    }
}
