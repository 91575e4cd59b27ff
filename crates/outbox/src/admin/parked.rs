//! Lists the rows that cannot be sent, and applies an operator's decision to one of them.
//!
//! Applying a decision locks the row's shard, so that no publisher can be sending the row at the same time.

use database::Decider;
use tokio_postgres::{Client, Row, Transaction};

use super::audit::record_decision;
use crate::{Error, claim::RowKey, requeue_scan::requeue};

const PARKED: &str = include_str!("../../sql/parked.sql");

/// A row that cannot be sent. It is either parked or waiting for a retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parked {
    /// The row's id.
    pub outbox_id: i64,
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
///
/// # Errors
/// Returns an error if the query fails.
pub async fn parked(client: &Client, after: i64, limit: i64) -> Result<Vec<Parked>, Error> {
    let rows = client.query(PARKED, &[&after.saturating_add(1), &i64::MAX, &limit]).await?;
    rows.iter().map(|row| Ok(RejectedRow::from_row(row)?.summary)).collect()
}

/// Applies `action` to row `outbox_id`, and returns the row's previous state. With `dry_run`, the change is rolled
/// back. Waits at most ten seconds for the publisher that holds the row's shard.
///
/// # Errors
/// Returns [`Error::NotParked`] if the action does not apply to the row. Also returns an error if a statement fails.
/// Nothing has changed in either case.
pub async fn decide(
    client: &mut Client,
    action: Action,
    outbox_id: i64,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    apply(client, action, None, outbox_id, decider, dry_run).await
}

/// Redrives the row `outbox_id` to another topic. The audit trail records both topics.
pub async fn reroute(
    client: &mut Client,
    topic: &str,
    outbox_id: i64,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    if !events::topic::is_name(topic) {
        return Err(Error::Invalid { field: "topic", rule: "be a valid Kafka topic name" });
    }
    apply(client, Action::Redrive, Some(topic), outbox_id, decider, dry_run).await
}

async fn apply(
    client: &mut Client,
    action: Action,
    new_topic: Option<&str>,
    outbox_id: i64,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<Parked, Error> {
    let tx = database::session::begin(client).await?;
    tx.batch_execute("set local lock_timeout = '10s'").await?;
    let RejectedRow { summary, key, blocks_aggregate } =
        lock_and_read(&tx, outbox_id).await?.ok_or(Error::NotParked(outbox_id))?;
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
        Action::SkipHead if !summary.parked => return Err(Error::NotParked(outbox_id)),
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
    record_decision(&tx, action.as_str(), Some(&summary), Decider { why: &why, ..decider }).await?;
    if dry_run {
        tx.rollback().await?
    } else {
        tx.commit().await?
    }
    Ok(summary)
}

/// Locks the row's shard, and then reads the row.
async fn lock_and_read(tx: &Transaction<'_>, outbox_id: i64) -> Result<Option<RejectedRow>, Error> {
    let lock = "select s.shard from outbox o join outbox_shard s using (shard) where o.id = $1
                 order by s.shard for update of s";
    if tx.query(lock, &[&outbox_id]).await?.is_empty() {
        return Ok(None);
    }
    // Read the row in a separate statement, which gets a new snapshot. That snapshot includes the changes of the
    // transaction that last held the shard's lock.
    let row = tx.query_opt(PARKED, &[&outbox_id, &outbox_id, &1_i64]).await?;
    row.as_ref().map(RejectedRow::from_row).transpose()
}
