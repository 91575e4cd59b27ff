//! Finds the outbox rows that have a given aggregate id, outbox id or event id.

use outbox::{
    admin::Explanation,
    connector::{NO_STORED_ROWS, is_spill},
};
use uuid::Uuid;

use super::{Cause, Conflict, DEFAULT_DEPTH, Event, Match, conflicts};
use crate::{
    Database, Pool, Result, connection::begin_search, list::page::payload_kind, stored_kafka::StoredKafka,
    timestamp, value_digest::ValueDigest,
};

const MAX_MATCHES: i64 = 20;

#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    /// The rows whose aggregate id, outbox id or event id is `query`, among the newest `depth` ids.
    AnyId {
        query: &'a str,
        depth: u32,
    },
    Row(i64),
}

/// Searches one outbox. Returns the matching rows, and a description of the range of ids that was read.
pub(super) async fn find(
    pool: &mut Pool,
    database: &Database,
    wanted: Wanted<'_>,
) -> Result<(Vec<Event>, String)> {
    let Some(mut client) = pool.take_outbox(database).await? else {
        return Ok((Vec::new(), format!("{}: the inbox", database.name)));
    };
    let (query, id, depth) = match wanted {
        Wanted::AnyId { query, depth } => (Some(query), query.parse().ok(), depth),
        Wanted::Row(id) => (None, Some(id), DEFAULT_DEPTH),
    };
    let tx = begin_search(&mut client).await?;
    let ids = tx
        .query_one("select coalesce(min(id), 0) as first, coalesce(max(id), 0) as last from outbox", &[])
        .await?;
    let (first, last): (i64, i64) = (ids.try_get("first")?, ids.try_get("last")?);
    let from = last - i64::from(depth) + 1;
    let event_id = query.and_then(|query| query.parse::<Uuid>().ok());
    let sql = ValueDigest::expand(include_str!("rows.sql"));
    let rows = tx.query(&sql, &[&query, &id, &event_id, &from, &MAX_MATCHES]).await?;
    let event_ids = rows.iter().map(|row| row.try_get("event_id")).collect::<Result<Vec<Uuid>, _>>()?;
    let mut same_ids = Vec::new();
    if !event_ids.is_empty() {
        same_ids = tx.query(&ValueDigest::expand(include_str!("same_ids.sql")), &[&event_ids, &from]).await?;
    }
    tx.commit().await?;

    let mut searched = if let Wanted::Row(id) = wanted {
        format!("{}: row {id}", database.name)
    } else if from <= first {
        format!("{}: every retained row", database.name)
    } else {
        format!("{}: ids {from} to {last}, and all parked or blocked rows", database.name)
    };
    if rows.len() as i64 == MAX_MATCHES {
        searched += &format!("; only the newest {MAX_MATCHES} matches are shown");
    }
    if is_spill(&client).await? {
        searched += &format!("; {NO_STORED_ROWS}, and the records of spilled events cannot be located");
    }
    let layouts = StoredKafka::read(&client).await?.unwrap_or_default().topics;
    let mut events = Vec::new();
    for row in rows {
        let outbox_id = row.try_get("id")?;
        // Call `explain` only for unpublished rows, because it may briefly lock the row's shard.
        let explained = if row.try_get("published")? {
            None
        } else {
            outbox::admin::explain(&mut client, outbox_id).await?
        };
        let blocked_by = explained.as_ref().and_then(|row| row.waits_for);
        let state = explained.as_ref().map_or("published", |row| row.state);
        let matched_by = if query == Some(row.try_get("aggregate_id")?) {
            Match::Key
        } else if id == Some(outbox_id) {
            Match::RowId
        } else {
            Match::EventId
        };
        let cause = Option::zip(row.try_get("cause_consumer")?, row.try_get("cause_id")?);
        events.push(Event {
            matched_by,
            outbox: database.name.clone(),
            outbox_id,
            event_id: row.try_get("event_id")?,
            aggregate_id: row.try_get("aggregate_id")?,
            topic: row.try_get("topic")?,
            event_type: row.try_get("event_type")?,
            created_at: timestamp::format(row.try_get("created_at")?),
            state: if blocked_by.is_some() { "blocked" } else { state },
            blocked_by,
            attempts: row.try_get("attempts")?,
            last_error: row.try_get("last_error")?,
            payload_kind: payload_kind(row.try_get("is_binary")?, row.try_get("payload")?),
            waits_because: explained.as_ref().and_then(cause_of_wait),
            payload: row.try_get("payload")?,
            headers: row.try_get("headers")?,
            cause: cause.map(|(consumer, id)| Cause { consumer, id }),
            conflicts: Vec::new(),
            first_written: row.try_get("created_at")?,
            digest: row.try_get::<_, Option<&[u8]>>("digest")?.map(ValueDigest::of_row),
            trace_id: row.try_get("trace_id")?,
            unix_ms: row.try_get("unix_ms")?,
            layout: layouts.get(row.try_get::<_, &str>("topic")?).cloned(),
            records: Vec::new(),
            results: Vec::new(),
        });
    }
    pool.give_back(database, client);

    for row in &same_ids {
        let event_id: Uuid = row.try_get("event_id")?;
        for event in events.iter_mut().filter(|event| event.event_id == event_id) {
            let other = Conflict {
                outbox_id: row.try_get("id")?,
                record: None,
                digest: ValueDigest::of_row(row.try_get("digest")?),
                created: row.try_get("created_at")?,
            };
            conflicts::add(event, other);
        }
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
