//! The names of the partitions, and the database's clock, by which they are created and dropped.

use std::time::Duration;

use time::{Date, OffsetDateTime, UtcOffset};
use tokio_postgres::{Client, Error as DbError};

pub(super) const DEFAULT_PARTITION: &str = "outbox_default";

/// The SQL condition for a row that is neither published nor discarded. The queries and the partial index use the same
/// text, so that the planner can use the index.
pub(super) const UNSETTLED: &str = "published_at is null and discarded_at is null";

/// Returns the database's time in UTC.
pub(super) async fn clock(client: &Client) -> Result<OffsetDateTime, DbError> {
    let now: OffsetDateTime = client.query_typed_one("select clock_timestamp()", &[]).await?.try_get(0)?;
    Ok(now.to_offset(UtcOffset::UTC))
}

/// Rows that were settled before the result have expired at `now`.
pub(super) fn cutoff(now: OffsetDateTime, retention: Duration) -> OffsetDateTime {
    now.saturating_sub(retention.try_into().unwrap_or(time::Duration::MAX))
}

/// Returns the names of the attached daily partitions, oldest first.
pub(super) async fn daily_partitions(client: &Client) -> Result<Vec<String>, DbError> {
    let rows = client.query_typed(include_str!("../../sql/partitions.sql"), &[]).await?;
    rows.iter().map(|row| row.try_get("relname")).collect()
}

/// Returns a name such as `outbox_20261202`. These names sort by date.
pub(super) fn partition_name(day: Date) -> String {
    format!("outbox_{:04}{:02}{:02}", day.year(), u8::from(day.month()), day.day())
}
