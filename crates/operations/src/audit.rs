//! Reads the audit trail of operators' actions on outboxes, consumers, dead letters, orders and stock.

use serde::Serialize;
use tokio_postgres::{error::SqlState, types::Type};

use crate::{Database, Pool, Result, consumers::access::has_inbox, timestamp};

const OUTBOX: &str = "
    select at, action, by_whom, why, concat_ws(', ', 'row ' || outbox_id, aggregate_id, detail) as subject
      from outbox_decisions order by id desc limit $1";

/// A row without an origin only notes that a record may expire.
const INBOX: &str = "
    select at, action, by_whom, why, 'dead letter of ' || origin as subject
      from dead_letter_decisions where origin <> '' order by id desc limit $1";

const CONSUMERS: &str = "
    select at, action, by_whom, why, concat_ws(', ', 'consumer ' || consumer, nullif(subject, '')) as subject
      from inbox_decisions order by id desc limit $1";

const API: &str =
    "select at, action, by_whom, '' as why, subject from operator_actions order by id desc limit $1";

/// One operator action.
#[derive(Serialize)]
pub struct Entry {
    /// The time of the action, in RFC 3339 and UTC.
    pub at: String,
    /// The name of the database in which the action is recorded.
    pub database: String,
    /// The kind of action, for example `redrive`.
    pub action: String,
    /// The outbox row, consumer, dead letter, order or stock item that the action applied to, if any.
    pub subject: String,
    /// The name of the operator who took the action.
    pub by: String,
    /// The reason that the operator gave. Empty for an action that was taken through a service's API.
    pub why: String,
}

/// Reads the newest `limit` entries from each of the audit tables that exist in `database`.
pub async fn entries(pool: &mut Pool, database: &Database, limit: u16) -> Result<Vec<Entry>> {
    let client = pool.take(database).await?;
    outbox::install::require_current(&client).await?;
    has_inbox(&client).await?;

    let mut entries = Vec::new();
    for sql in [OUTBOX, INBOX, CONSUMERS, API] {
        let rows = match client.query_typed(sql, &[(&i64::from(limit), Type::INT8)]).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => continue,
            // A role without `--operator-role` can still read the other tables.
            Err(error) if sql == CONSUMERS && error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                continue;
            }
            rows => rows?,
        };
        for row in rows {
            entries.push(Entry {
                at: timestamp::format(row.try_get("at")?),
                database: database.name.clone(),
                action: row.try_get("action")?,
                subject: row.try_get("subject")?,
                by: row.try_get("by_whom")?,
                why: row.try_get("why")?,
            });
        }
    }
    pool.give_back(database, client);
    Ok(entries)
}

/// The newest `limit` of `entries`, newest first.
pub fn newest(mut entries: Vec<Entry>, limit: u16) -> Vec<Entry> {
    entries.sort_by(|a, b| b.at.cmp(&a.at));
    entries.truncate(limit.into());
    entries
}
