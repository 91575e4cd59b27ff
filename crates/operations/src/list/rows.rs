//! Reads one page's rows from one outbox.

use std::{collections::VecDeque, time::Duration};

use outbox::connector::{NO_STORED_ROWS, is_spill};
use tokio_postgres::{Transaction, types::ToSql};
use uuid::Uuid;

use super::{Row, page::payload_kind, query::Filter};
use crate::{Database, Pool, Result, connection::begin_search, consumers::EventIds, timestamp};

/// The maximum number of rows that one page reads from each outbox.
const DEPTH: i64 = 100_000;
/// `created_at` is the transaction's start time, so a higher id can have an earlier time. The scan for `until`
/// therefore starts at the first id that was created this much later.
const TIME_SLACK: Duration = Duration::from_secs(60);
const WHOLE_TABLE: &str = "outbox";

/// What one page has read from one outbox.
pub(super) struct Scan {
    /// The matching rows, with the highest id first.
    pub(super) rows: VecDeque<Row>,
    /// The id at which to continue after all of `rows`, or 0 at the end.
    pub(super) next_id: i64,
}

/// Reads the matching rows whose id is at most `highest_id`. Also returns a description of the ids that were read.
pub(super) async fn scan(
    pool: &mut Pool,
    database: &Database,
    filter: &Filter<'_>,
    highest_id: i64,
) -> Result<(Scan, String)> {
    let Some(mut client) = pool.take_outbox(database).await? else {
        return Ok((Scan { rows: VecDeque::new(), next_id: 0 }, "no outbox".to_owned()));
    };
    let tx = begin_search(&mut client).await?;
    let (scan, mut searched) = scan_outbox(&tx, &database.name, filter, highest_id).await?;
    tx.commit().await?;

    if is_spill(&client).await? {
        searched += &format!("; {NO_STORED_ROWS}");
    }
    pool.give_back(database, client);
    Ok((scan, searched))
}

async fn scan_outbox(
    tx: &Transaction<'_>,
    outbox: &str,
    filter: &Filter<'_>,
    highest_id: i64,
) -> Result<(Scan, String)> {
    let Filter { state, in_state_at_consumer, topic, event_type, aggregate, since, until, limit } = filter;
    let end = match until {
        Some(time) => tx.query_one(include_str!("first_id_at.sql"), &[&(*time + TIME_SLACK)]).await?,
        None => tx.query_one("select coalesce(max(id), 0) + 1 from outbox", &[]).await?,
    };
    let high = highest_id.min(end.try_get::<_, i64>(0)? - 1);
    let mut candidates = candidates(tx, *state).await?;
    if !in_state_at_consumer.is_empty() && candidates != WHOLE_TABLE {
        candidates = with_recent_events(&candidates, in_state_at_consumer);
    }

    let sql = include_str!("rows.sql").replace("{candidates}", &candidates);
    let max_rows = *limit as i64;
    let values: [&(dyn ToSql + Sync); _] =
        [&high, &DEPTH, state, topic, event_type, aggregate, since, until, &max_rows, in_state_at_consumer];
    let found = tx.query(&sql, &values).await?;
    let rows: VecDeque<Row> = found.iter().map(|row| read_row(outbox, row)).collect::<Result<_>>()?;

    let (last_read, has_more) = match rows.back() {
        Some(row) if rows.len() == *limit => (Some(row.outbox_id), true),
        _ => {
            // The listing ends with the outbox, or after `DEPTH` rows that are all older than `since`.
            let sql = format!(
                "select min(id) as last_read, count(*) = $2 and (max(created_at) < $3) is not true as has_more
                   from (select id, created_at from {candidates} o where id <= $1 order by id desc limit $2) recent"
            );
            let window = tx.query_one(&sql, &[&high, &DEPTH, since]).await?;
            (window.try_get("last_read")?, window.try_get("has_more")?)
        }
    };
    let searched = match last_read {
        Some(id) if has_more || since.is_some() => format!("ids {id} to {high}"),
        _ if high < 1 => "no rows".to_owned(),
        _ if !in_state_at_consumer.is_empty() => {
            format!("all ids up to {high}, and the newest {DEPTH} of them for failures at a consumer")
        }
        _ => format!("all ids up to {high}"),
    };
    Ok((Scan { rows, next_id: last_read.filter(|_| has_more).map_or(0, |id| id - 1) }, searched))
}

/// Returns the table or subquery to search for rows in `state`. Failed rows have partial indexes, so even old ones are
/// found on the first page. Such an index is not in id order, so it is used only if it has fewer than `DEPTH`
/// entries.
async fn candidates(tx: &Transaction<'_>, state: Option<&str>) -> Result<String> {
    let condition = match state {
        Some("parked") => "parked_at is not null",
        Some("retrying" | "blocked") => "held",
        _ => return Ok(WHOLE_TABLE.to_owned()),
    };
    let failed = format!("(select * from outbox where {condition} limit {DEPTH})");
    let count: i64 = tx.query_one(&format!("select count(*) from {failed} failed"), &[]).await?.try_get(0)?;
    Ok(if count < DEPTH { failed } else { WHOLE_TABLE.to_owned() })
}

/// Adds the rows of `events` from among the newest [`DEPTH`] rows, because event ids have no index.
fn with_recent_events(candidates: &str, events: &[Uuid]) -> String {
    let ids = Vec::from_iter(events.iter().map(Uuid::to_string)).join(",");
    format!(
        "({candidates} union all
          select * from (select * from outbox where id <= $1 order by id desc limit $2) recent
           where published_at is not null and event_id = any ('{{{ids}}}'))"
    )
}

fn read_row(outbox: &str, row: &tokio_postgres::Row) -> Result<Row> {
    Ok(Row {
        outbox: outbox.to_owned(),
        outbox_id: row.try_get("id")?,
        event_id: row.try_get::<_, Uuid>("event_id")?.to_string(),
        aggregate_id: row.try_get("aggregate_id")?,
        topic: row.try_get("topic")?,
        event_type: row.try_get("event_type")?,
        created_at: timestamp::format(row.try_get("created_at")?),
        state: row.try_get("state")?,
        blocked_by: row.try_get("blocked_by")?,
        payload_kind: payload_kind(row.try_get("is_binary")?, row.try_get("payload")?),
        payload_preview: row.try_get("payload")?,
        ids: EventIds {
            outbox_id: row.try_get("id")?,
            event_id: row.try_get("event_id")?,
            bridged_id: row.try_get::<_, Option<&str>>("id_header")?.map(inbox::event_uuid),
            records: Vec::new(),
        },
        results: Vec::new(),
    })
}
