//! Lists the recent events of one or more outboxes, newest first.
//!
//! The outbox has no index on the topic, the type or the aggregate, because each index would slow down every insert.
//! One page therefore reads at most `DEPTH` rows of each outbox, and reports which ids it read. The cursor continues
//! from there, so a page can be empty although older events match.

pub(crate) mod page;
mod query;
mod rows;

use std::collections::VecDeque;

use self::{
    query::{Filter, invalid},
    rows::Scan,
};
use crate::{Databases, Pool, Result, timed};

pub use page::{Page, Row};
pub use query::{MAX_LIMIT, Query, STATES};

/// If there are more outboxes than this, a query that names none lists only the first.
const MAX_MERGED: usize = 10;

/// Reads one page. An unreachable outbox does not fail the call, and is listed in [`Page::problems`].
pub async fn list(pool: &mut Pool, databases: &Databases, query: &Query) -> Result<Page> {
    let (filter, mut page) = (Filter::of(query)?, Page::default());
    let outboxes = match (query.outbox.as_str(), databases.all()) {
        ("", all) if all.len() <= MAX_MERGED => all.to_vec(),
        ("", all) => {
            page.searched.push(format!("only the first of {} outboxes; name another to list it", all.len()));
            all[..1].to_vec()
        }
        (name, _) => vec![databases.select(Some(name), "outbox")?],
    };
    let mut scans = Vec::new();
    for (outbox, highest_id) in outboxes.iter().zip(parse_cursor(&query.cursor, outboxes.len())?) {
        scans.push(match timed::search(&outbox.name, rows::scan(pool, outbox, &filter, highest_id)).await {
            Ok((scan, searched)) => {
                page.searched.push(format!("{}: {searched}", outbox.name));
                scan
            }
            Err(problem) => {
                page.problems.push(problem);
                Scan { rows: VecDeque::new(), next_id: highest_id }
            }
        });
    }
    // Take each outbox's rows only from the front, so that one id per outbox is enough to continue.
    while page.events.len() < filter.limit {
        let newest = scans.iter_mut().max_by_key(|scan| scan.rows.front().map(|row| row.created_at.clone()));
        let Some(row) = newest.and_then(|scan| scan.rows.pop_front()) else { break };
        page.events.push(row);
    }
    let next_ids = scans.iter().map(|scan| scan.rows.front().map_or(scan.next_id, |row| row.outbox_id));
    page.next_cursor = next_ids
        .clone()
        .any(|id| id > 0)
        .then(|| next_ids.map(|id| id.to_string()).collect::<Vec<_>>().join("."));
    Ok(page)
}

/// A cursor has the highest id to read for each outbox, separated by dots.
fn parse_cursor(cursor: &str, outboxes: usize) -> Result<Vec<i64>> {
    if cursor.is_empty() {
        return Ok(vec![i64::MAX; outboxes]);
    }
    let ids: Option<Vec<i64>> = cursor.split('.').map(|id| id.parse().ok()).collect();
    ids.filter(|ids| ids.len() == outboxes).ok_or_else(|| invalid("cursor", "must come from the same query"))
}
