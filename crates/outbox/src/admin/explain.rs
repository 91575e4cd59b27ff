//! Explains why a row is in its current state, and suggests the next step.

use tokio_postgres::Client;

use crate::Error;

/// The state of one row, and the reasons for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The row's id.
    pub outbox_id: i64,
    /// The id of the event's aggregate.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The row's shard. Publishers lock shards, never rows.
    pub shard: i16,
    /// `pending`, `retrying`, `published`, `parked` or `discarded`.
    pub state: &'static str,
    /// The milliseconds since the row was published, discarded or parked. For any other row, the milliseconds since it
    /// was created.
    pub age_ms: i64,
    /// The Postgres processes that may have locked the row's shard, or `None` if it is not locked. The list has every
    /// process that holds any shard lock. A process's client address is included if the current database role may see
    /// it.
    pub held_by: Option<String>,
    /// The author of the pause and the reason for it. It is `None` unless the outbox is paused.
    pub paused: Option<String>,
    /// The id of the earlier row that blocks this row's aggregate, if there is one.
    pub waits_for: Option<i64>,
    /// The number of pending rows ahead of this row in its shard.
    pub before: i64,
    /// Why the row could not be sent.
    pub last_error: Option<String>,
    /// The milliseconds until the next retry of this row, or of the row that blocks it.
    pub next_try_in_ms: Option<i64>,
}

/// Explains row `outbox_id`. Returns `None` if the row does not exist or was pruned.
pub async fn explain(client: &mut Client, outbox_id: i64) -> Result<Option<Explanation>, Error> {
    let sql = include_str!("../../sql/explain_row.sql");
    let Some(row) = client.query_opt(sql, &[&outbox_id]).await? else { return Ok(None) };
    let shard: i16 = row.try_get("shard")?;
    let is = |column: &str| row.try_get::<_, bool>(column);
    let state = match (is("published")?, is("parked")?, is("discarded")?, is("retrying")?) {
        (true, _, _, _) => "published",
        (_, true, _, _) => "parked",
        (_, _, true, _) => "discarded",
        (false, false, false, true) => "retrying",
        (false, false, false, false) => "pending",
    };
    let is_waiting = matches!(state, "pending" | "retrying");
    let blocking_id: Option<i64> = row.try_get("blocking_id")?;
    let own_error: Option<String> = row.try_get("last_error")?;
    let block_reason: Option<String> = row.try_get("block_reason")?;
    let is_locked = match row.try_get("shard_is_locked")? {
        Some(is_locked) => is_locked,
        None => !is_unlocked(client, shard).await?,
    };
    let held_by = match is_locked {
        true => client.query_one(include_str!("../../sql/shard_holders.sql"), &[]).await?.try_get(0)?,
        false => None,
    };
    Ok(Some(Explanation {
        outbox_id,
        aggregate_id: row.try_get("aggregate_id")?,
        topic: row.try_get("topic")?,
        shard,
        state,
        age_ms: row.try_get("age_ms")?,
        held_by,
        paused: row.try_get("paused")?,
        waits_for: blocking_id.filter(|id| is_waiting && *id != outbox_id),
        before: if is_waiting { row.try_get("rows_ahead")? } else { 0 },
        last_error: own_error.or(block_reason.filter(|_| is_waiting)),
        next_try_in_ms: if is_waiting { row.try_get("next_try_in_ms")? } else { None },
    }))
}

/// Tests whether a shard is free by trying to lock it. This does not delay publishers, because the query skips a locked
/// shard, and the rollback releases the lock at once.
async fn is_unlocked(client: &mut Client, shard: i16) -> Result<bool, Error> {
    let tx = database::session::begin(client).await?;
    let try_lock = "select from outbox_shard where shard = $1 for update skip locked";
    let locked_here = tx.query_opt(try_lock, &[&shard]).await?;
    tx.rollback().await?;
    Ok(locked_here.is_some())
}

impl Explanation {
    /// Suggests the operator's next step, using `brewctl outbox` commands. `selector` is the command-line option that
    /// selects this outbox. It may be empty.
    #[must_use]
    pub fn advice(&self, selector: &str) -> String {
        let id = self.outbox_id;
        let selector = if selector.is_empty() { String::new() } else { format!(" {selector}") };
        match (self.state, self.waits_for, &self.paused) {
            ("published", _, _) => "nothing: the row is published".to_owned(),
            ("discarded", _, _) => {
                "nothing: the row was discarded; the outbox_decisions table shows by whom and why".to_owned()
            }
            ("parked", _, _) => {
                format!(
                    "fix the cause, then run `brewctl outbox redrive{selector} {id}`; or discard the row with \
                     `brewctl outbox discard{selector} {id} --why ...`"
                )
            }
            (_, _, Some(_)) => format!("`brewctl outbox resume{selector}`"),
            (_, Some(blocking_id), _) => {
                format!(
                    "an earlier row blocks this one; run `brewctl outbox explain{selector} {blocking_id}`"
                )
            }
            ("retrying", _, _) if self.next_try_in_ms.is_some() => {
                let why = self.last_error.as_deref().unwrap_or("no error was recorded");
                format!("wait for the next retry, or fix the cause: {why}")
            }
            _ if self.held_by.is_some() => {
                "wait if brew-relay holds the lock; otherwise end that process with pg_terminate_backend"
                    .to_owned()
            }
            _ => "check that a publisher is running and ready (/readyz), and read its log; \
                  with the publisher's own login, `doctor` checks its privileges"
                .to_owned(),
        }
    }
}
