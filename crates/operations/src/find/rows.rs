//! Finds the outbox rows that have a given aggregate id, outbox id or event id.

use std::time::SystemTime;

use outbox::Explanation;
use uuid::Uuid;

use super::{Event, TIMEOUT};
use crate::{Database, Result};

const MAX_MATCHES: i64 = 20;

/// Searches one outbox for `query`. Returns the matching rows, and a description of the range of ids that was read.
pub(super) async fn find(database: &Database, query: &str, depth: u32) -> Result<(Vec<Event>, String)> {
    let mut client = database.open().await?;
    if outbox::is_inbox_only(&client).await? {
        return Ok((Vec::new(), format!("{}: the inbox", database.name)));
    }
    let tx = database::session::begin(&mut client).await?;
    tx.batch_execute(&format!(
        "set local transaction read only; set local statement_timeout = {}; set local enable_seqscan = off; 
         set local jit = off; set local max_parallel_workers_per_gather = 0",
        TIMEOUT.as_millis()
    ))
    .await?;
    let ids = tx
        .query_one("select coalesce(min(id), 0) as first, coalesce(max(id), 0) as last from outbox", &[])
        .await?;
    let (first, last): (i64, i64) = (ids.try_get("first")?, ids.try_get("last")?);
    let from = last - i64::from(depth) + 1;
    let (id, event_id) = (query.parse::<i64>().ok(), query.parse::<Uuid>().ok());
    let rows = tx.query(include_str!("rows.sql"), &[&query, &id, &event_id, &from, &MAX_MATCHES]).await?;
    tx.commit().await?;

    let mut searched = if from <= first {
        format!("{}: every retained row", database.name)
    } else {
        format!("{}: ids {from} to {last}, and all parked or blocked rows", database.name)
    };
    if rows.len() as i64 == MAX_MATCHES {
        searched += &format!("; only the newest {MAX_MATCHES} matches are shown");
    }
    let mut events = Vec::new();
    for row in rows {
        let outbox_id = row.try_get("id")?;
        // Call `explain` only for unpublished rows, because it may briefly lock the row's shard.
        let explained =
            if row.try_get("published")? { None } else { outbox::explain(&mut client, outbox_id).await? };
        let created_at = SystemTime::UNIX_EPOCH.max(row.try_get("created_at")?);
        events.push(Event {
            outbox: database.name.clone(),
            outbox_id,
            event_id: row.try_get("event_id")?,
            aggregate_id: row.try_get("aggregate_id")?,
            topic: row.try_get("topic")?,
            event_type: row.try_get("event_type")?,
            created_at: humantime::format_rfc3339_millis(created_at).to_string(),
            state: explained.as_ref().map_or("published", |row| row.state),
            waits_because: explained.as_ref().and_then(cause_of_wait),
            payload: row.try_get("payload")?,
            headers: row.try_get("headers")?,
            trace_id: row.try_get("trace_id")?,
            unix_ms: row.try_get("unix_ms")?,
            records: Vec::new(),
            verdicts: Vec::new(),
        });
    }
    Ok((events, searched))
}

fn cause_of_wait(row: &Explanation) -> Option<String> {
    Some(match row {
        Explanation { state: "published" | "discarded", .. } => return None,
        Explanation { state: "parked", last_error: Some(error), .. } => format!("It is parked: {error}"),
        Explanation { paused: Some(by), .. } => format!("The outbox was paused by {by}"),
        Explanation { waits_for: Some(head), .. } => {
            format!("Row {head} of the same aggregate must be published first.")
        }
        Explanation { last_error: Some(error), .. } => format!("The last attempt failed: {error}"),
        Explanation { held_by: Some(_), before, .. } => {
            format!("A publisher has locked its shard, with {before} row(s) ahead of it.")
        }
        _ => "No publisher has locked its shard. Check that one is running.".to_owned(),
    })
}
