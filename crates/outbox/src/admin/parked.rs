//! Lists the rows that cannot be sent, and applies an operator's decision to one of them.
//!
//! Applying a decision locks the row's shard, so that no publisher can be sending the row at the same time.

use database::Decider;
use time::OffsetDateTime;
use tokio_postgres::{Client, Row, Transaction};

use super::audit::{Subject, record_decision};
use crate::{Error, claim::RowKey, requeue_scan::requeue};

const PARKED: &str = include_str!("../../sql/parked.sql");

/// A row that cannot be sent. It is either parked or waiting for a retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parked {
    /// The row's id.
    pub outbox_id: i64,
    /// When the row was created. It tells two rows with the same id apart.
    pub created_at: OffsetDateTime,
    /// The id of the event's aggregate.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The event's type.
    pub event_type: String,
    /// True if the row needs an operator's decision. Otherwise publishers retry it automatically.
    pub parked: bool,
    /// Why the row cannot be sent.
    pub reason: String,
    /// The number of attempts to send the row.
    pub attempts: i32,
    /// The milliseconds since the first failed attempt. The count restarts after a redrive, and when a retry fails with
    /// a different reason than before. If the row does not block its aggregate, this is the time since the row was
    /// parked.
    pub age_ms: i64,
    /// The number of later rows of the same aggregate that wait behind this row. Rows that no publisher has fetched yet
    /// are not counted.
    pub behind: i64,
}

/// Selects a row that cannot be sent, either by its id or as a listed [`Parked`] row. Only the latter is unambiguous
/// after `outbox_id_seq` was set back.
#[derive(Debug, Clone, Copy)]
pub struct RowSelector {
    /// The row's id.
    pub id: i64,
    created_at: Option<OffsetDateTime>,
}

impl From<i64> for RowSelector {
    fn from(id: i64) -> Self {
        Self { id, created_at: None }
    }
}

impl From<&Parked> for RowSelector {
    fn from(row: &Parked) -> Self {
        Self { id: row.outbox_id, created_at: Some(row.created_at) }
    }
}

/// An operator's decision about a row that cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Retry the row now. The later rows of its aggregate are published once this row has been sent.
    Redrive,
    /// Leave the row parked, and publish the later rows of its aggregate.
    SkipHead,
    /// Never send the row, and publish the later rows of its aggregate.
    Discard,
}

impl Action {
    /// The value stored in `outbox_decisions.action`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Redrive => "redrive",
            Self::SkipHead => "skip-head",
            Self::Discard => "discard",
        }
    }
}

/// A result row of `parked.sql`.
struct RejectedRow {
    summary: Parked,
    key: RowKey,
    blocks_aggregate: bool,
}

impl RejectedRow {
    fn from_row(row: &Row) -> Result<Self, Error> {
        let summary = Parked {
            outbox_id: row.try_get("id")?,
            created_at: row.try_get("created_at")?,
            aggregate_id: row.try_get("aggregate_id")?,
            topic: row.try_get("topic")?,
            event_type: row.try_get("event_type")?,
            parked: row.try_get("parked")?,
            reason: row.try_get("reason")?,
            attempts: row.try_get("attempts")?,
            age_ms: row.try_get("age_ms")?,
            behind: row.try_get("behind")?,
        };
        Ok(Self { summary, key: RowKey::of(row)?, blocks_aggregate: row.try_get("blocks_aggregate")? })
    }
}

/// Lists the rows that cannot be sent, oldest first. Starts above the id `after`, and returns up to `limit` rows.
pub async fn parked(client: &Client, after: i64, limit: i64) -> Result<Vec<Parked>, Error> {
    let rows = client.query(PARKED, &[&after.saturating_add(1), &i64::MAX, &limit]).await?;
    rows.iter().map(|row| Ok(RejectedRow::from_row(row)?.summary)).collect()
}

/// Applies `action` to `row`, and returns the row's previous state. With `dry_run`, the change is rolled
/// back. Waits at most ten seconds for the publisher that holds the row's shard.
///
/// # Errors
/// Returns [`Error::NotParked`] if the action does not apply to the row, and [`Error::AmbiguousId`] if several failed
/// rows match. Also returns an error if a statement fails. After an error, nothing has changed.
pub async fn decide(
    client: &mut Client,
    action: Action,
    row: impl Into<RowSelector>,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    apply(client, action, None, row.into(), decider, dry_run).await
}

/// Redrives `row` to another topic. The audit trail records both topics.
pub async fn reroute(
    client: &mut Client,
    topic: &str,
    row: impl Into<RowSelector>,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    if !events::topic::is_name(topic) {
        return Err(Error::Invalid { field: "topic", rule: "be a valid Kafka topic name" });
    }
    apply(client, Action::Redrive, Some(topic), row.into(), decider, dry_run).await
}

async fn apply(
    client: &mut Client,
    action: Action,
    new_topic: Option<&str>,
    row: RowSelector,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    let RejectedRow { summary, key, blocks_aggregate } = lock_and_read(&tx, row).await?;
    let mut why = decider.why.to_owned();
    if let Some(topic) = new_topic {
        if summary.topic == "(unmapped)" {
            return Err(Error::Invalid {
                field: "a row that was not mapped",
                rule: "be mapped again instead",
            });
        }
        tx.execute(include_str!("../../sql/reroute.sql"), &[&key.id, &key.created_at, &topic]).await?;
        why = format!("sent to {topic} instead of {}: {why}", summary.topic);
    }
    match action {
        Action::Redrive => {
            let unpark = "update outbox set parked_at = null, held = $3 where id = $1 and created_at = $2";
            tx.execute(unpark, &[&key.id, &key.created_at, &blocks_aggregate]).await?;
            if !blocks_aggregate {
                requeue(&tx, &[key]).await?;
            }
            // Schedule an immediate retry and reset the attempt count, but only if this is the row that blocks the
            // aggregate.
            let retry_now = "
                update outbox_blocked set retry_at = clock_timestamp(), since = clock_timestamp(), attempts = 0
                 where aggregate_id = $1 and outbox_id = $2";
            tx.execute(retry_now, &[&summary.aggregate_id, &key.id]).await?;
        }
        Action::SkipHead if !summary.parked => return Err(Error::NotParked(row.id)),
        Action::SkipHead => {}
        Action::Discard => {
            let discard = "update outbox set discarded_at = clock_timestamp(), parked_at = null, held = false
                            where id = $1 and created_at = $2";
            tx.execute(discard, &[&key.id, &key.created_at]).await?;
        }
    }
    if action != Action::Redrive && blocks_aggregate {
        let aggregates = [summary.aggregate_id.as_str()];
        tx.execute(include_str!("../../sql/unblock.sql"), &[&aggregates.as_slice()]).await?;
    }
    let increment_epoch = "update outbox_shard set epoch = epoch + 1
                            where shard = (select shard from outbox where id = $1 and created_at = $2)";
    tx.execute(increment_epoch, &[&key.id, &key.created_at]).await?;
    let subject = Subject::Row { id: summary.outbox_id, aggregate_id: &summary.aggregate_id };
    record_decision(&tx, action.as_str(), subject, Decider { why: &why, ..decider }).await?;
    if dry_run {
        tx.rollback().await?
    } else {
        tx.commit().await?
    }
    Ok(summary)
}

/// Locks the row's shard, and then reads the row.
async fn lock_and_read(
    tx: &Transaction<'_>,
    RowSelector { id, created_at }: RowSelector,
) -> Result<RejectedRow, Error> {
    let lock = "select s.shard from outbox o join outbox_shard s using (shard) where o.id = $1
                 order by s.shard for update of s";
    if tx.query(lock, &[&id]).await?.is_empty() {
        return Err(Error::NotParked(id));
    }
    // Read the row in a separate statement, which gets a new snapshot. That snapshot includes the changes of the
    // transaction that last held the shard's lock.
    let rows = tx.query(PARKED, &[&id, &id, &i64::MAX]).await?;
    let mut found = rows.iter().map(RejectedRow::from_row).collect::<Result<Vec<_>, _>>()?;
    found.retain(|row| created_at.is_none_or(|wanted| wanted == row.key.created_at));

    if found.len() > 1 {
        return Err(Error::AmbiguousId(id));
    }
    found.pop().ok_or(Error::NotParked(id))
}
