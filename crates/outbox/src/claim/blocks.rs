//! Handles the aggregates whose next row could not be sent.
//!
//! A rejected row **blocks** its aggregate through an entry in `outbox_blocked`, which is called a **block**. The row
//! is either retried after a delay, or **parked** for an operator. A claim that fetches later rows of the aggregate
//! flags them as **held**. Fetches skip held rows, and the watermark can advance past them. Unblocking the aggregate
//! requeues the held rows, so that they are fetched even if they are below the watermark.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use futures::future::try_join_all;
use tokio_postgres::{Client, Error as DbError, types::Type};

use super::{
    Blocked, FetchedRow, RowKey, Settlement,
    content::{MAX_BYTES, Reader, try_read},
    update_rows,
};
use crate::statements::Statements;

/// The changes that a claim must write when it commits: rows to hold, aggregates to unblock and rows to park.
#[derive(Default)]
pub(super) struct Blocks {
    rows_to_hold: Vec<RowKey>,
    /// The aggregates to unblock, because the row that blocked them is no longer pending.
    obsolete: Vec<String>,
    /// The rows to park because Postgres cannot read their stored data, each with Postgres's error message.
    pub(super) unreadable: Vec<(RowKey, String)>,
}

impl Blocks {
    /// Removes the rows of blocked aggregates from `rows`. If a rejected row in one of `retry_shards` is due for a
    /// retry, adds it at the front of `rows`.
    ///
    /// The caller must not list a shard in `retry_shards` while that shard has requeued rows. This rule keeps the
    /// shard's new rows from starving, because they are sent only after its requeued rows. Each successful retry
    /// requeues its aggregate's held rows. If many aggregates recovered at once, retries in every claim would keep
    /// adding requeued rows.
    pub(super) async fn apply(
        &mut self,
        reader: &mut Reader<'_>,
        retry_shards: &[i16],
        rows: &mut Vec<FetchedRow>,
    ) -> Result<(), DbError> {
        let (client, statements) = (reader.client, reader.statements);
        let aggregates: Vec<&str> = rows.iter().map(FetchedRow::aggregate_id).collect::<Result<_, _>>()?;
        let entries = statements.blocked.rows(client, &[&retry_shards, &aggregates]).await?;
        let (mut blocked, mut due) = (HashSet::new(), HashMap::new());
        for entry in &entries {
            let aggregate: &str = entry.try_get("aggregate_id")?;
            blocked.insert(aggregate);
            if entry.try_get("due")? {
                let age =
                    Duration::from_millis(entry.try_get::<_, i64>("age_ms")?.try_into().unwrap_or_default());
                due.insert(
                    aggregate,
                    Blocked { attempts: entry.try_get("attempts")?, reason: entry.try_get("reason")?, age },
                );
            }
        }

        let fetched = std::mem::take(rows);
        if !due.is_empty() {
            let aggregates: Vec<&str> = due.keys().copied().collect();
            let (retries, all_fitted) =
                reader.fetch(&statements.fetch_blocking_rows, &[&aggregates], MAX_BYTES).await?;
            for mut retry in retries {
                retry.blocked = due.remove(retry.aggregate_id()?);
                rows.push(retry);
            }
            if all_fitted {
                self.obsolete = due.into_keys().map(str::to_owned).collect();
            }
        }
        for row in fetched {
            if blocked.contains(row.aggregate_id()?) {
                self.rows_to_hold.push(row.key);
            } else {
                rows.push(row);
            }
        }
        Ok(())
    }

    pub(super) fn has_updates(&self) -> bool {
        !self.rows_to_hold.is_empty() || !self.obsolete.is_empty() || !self.unreadable.is_empty()
    }

    /// Schedules retries, parks rows, and flags the later rows of blocked aggregates as held. Returns the aggregates
    /// that the caller must pass to [`unblock`].
    pub(super) async fn record_rejections(
        self,
        client: &Client,
        statements: &Statements,
        rows: &[FetchedRow],
        settlement: Settlement<'_>,
    ) -> Result<Vec<String>, DbError> {
        // Pipeline these statements, because there can be thousands of them when a Kafka partition has no leader.
        let retries = settlement.waiting.iter().map(|(position, reason, delay)| async move {
            let Some(FetchedRow { key, .. }) = rows.get(*position) else { return Ok(0) };
            let delay_ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
            statements.schedule_retry.execute(client, &[&key.id, &key.created_at, reason, &delay_ms]).await
        });
        try_join_all(retries).await?;
        update_rows(client, &statements.hold, &self.rows_to_hold).await?;

        for (key, reason) in &self.unreadable {
            set_aside(client, statements, *key, reason, settlement.pass_parked).await?;
        }

        let mut to_unblock = self.obsolete;
        for (position, reason) in settlement.parked {
            let Some(row) = rows.get(*position) else { continue };
            statements
                .park
                .execute(client, &[&row.key.id, &row.key.created_at, reason, &!settlement.pass_parked])
                .await?;
            if settlement.pass_parked {
                to_unblock.push(row.aggregate_id()?.to_owned());
            }
        }
        let acknowledged = settlement.acknowledged.iter().filter_map(|position| rows.get(*position));
        for retried in acknowledged.filter(|row| row.blocked.is_some()) {
            to_unblock.push(retried.aggregate_id()?.to_owned());
        }
        Ok(to_unblock)
    }
}

/// Parks a row that Postgres cannot read. If another row already blocks its aggregate, flags the row as held instead.
async fn set_aside(
    client: &Client,
    statements: &Statements,
    key: RowKey,
    reason: &str,
    pass_parked: bool,
) -> Result<(), DbError> {
    let sql = include_str!("../../sql/aggregate_of_row.sql");
    let query = async {
        client.query_typed(sql, &[(&key.id, Type::INT8), (&key.created_at, Type::TIMESTAMPTZ)]).await
    };
    let aggregate = try_read(client, query).await?.unwrap_or_default().pop();
    if aggregate.as_ref().map(|row| row.try_get("blocked")).transpose()? == Some(true) {
        return update_rows(client, &statements.hold, &[key]).await.map(drop);
    }
    // If the aggregate id itself is unreadable, every row of that aggregate is unreadable and will be parked too. The
    // aggregate then needs no entry in `outbox_blocked`.
    let blocks = aggregate.is_some() && !pass_parked;
    statements.park.execute(client, &[&key.id, &key.created_at, &reason, &blocks]).await?;
    tracing::error!(outbox_id = key.id, reason, "row parked: see `brewctl outbox parked`");
    Ok(())
}

pub(super) async fn unblock(
    client: &Client,
    statements: &Statements,
    aggregates: &[String],
) -> Result<(), DbError> {
    if !aggregates.is_empty() {
        statements.unblock.execute(client, &[&aggregates]).await?;
    }
    Ok(())
}
