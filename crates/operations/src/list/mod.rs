//! Lists the recent events of one or more outboxes, newest first.
//!
//! The outbox has no index on the topic, the type or the aggregate, because each index would slow down every insert.
//! One page therefore reads at most [`DEPTH`] rows of each outbox, and reports which ids it read. The cursor continues
//! from there, so a page can be empty although older events match.

mod rows;

use std::{collections::VecDeque, time::SystemTime};

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use crate::{
    Databases, Error, Pool, Result,
    consumers::results::{ConsumerResult, EventIds},
    timestamp,
};

/// The maximum number of rows that one page reads from each outbox.
pub const DEPTH: i64 = 100_000;
/// The states that [`Query::state`] accepts.
pub const STATES: [&str; 6] = ["pending", "retrying", "blocked", "parked", "discarded", "published"];
/// The maximum value of [`Query::limit`].
pub const MAX_LIMIT: usize = 500;
const DEFAULT_LIMIT: usize = 50;
/// If there are more outboxes than this, a query that names none lists only the first.
const MAX_MERGED: usize = 10;

/// Selects events. An event must match every field that is not empty.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct Query {
    /// The outbox's name. The default is all outboxes, or the first one if there are more than ten.
    pub outbox: String,
    /// `pending`, `retrying`, `blocked`, `parked`, `discarded` or `published`.
    pub state: String,
    /// The destination topic.
    pub topic: String,
    /// The event type, for example `order.created`.
    #[serde(rename = "type")]
    pub event_type: String,
    /// The aggregate id.
    pub aggregate: String,
    /// The earliest creation time: `2026-03-01T12:00:00Z`, or an age such as `2h`.
    pub since: String,
    /// Only events created before this time.
    pub until: String,
    /// The previous page's `next_cursor`.
    pub cursor: String,
    /// The maximum number of events, from 1 to 500. The default is 50.
    pub limit: Option<usize>,
    /// The events that have `state` at a consumer. They match it whatever their rows' state is.
    #[serde(skip)]
    #[doc(hidden)]
    pub in_state_at_consumer: Vec<Uuid>,
}

/// One page of events.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = EventPage)]
#[non_exhaustive]
pub struct Page {
    /// The matching events, newest first.
    pub events: Vec<Row>,
    /// The cursor of the next page, or null if there are no older rows.
    pub next_cursor: Option<String>,
    /// A description of the ids that were read in each outbox.
    pub searched: Vec<String>,
    /// An error message for each outbox that could not be read. The next page tries that outbox again.
    pub problems: Vec<String>,
}

/// An outbox row.
#[derive(Serialize, ToSchema)]
#[schema(as = Event)]
#[non_exhaustive]
pub struct Row {
    /// The outbox that holds the row.
    pub outbox: String,
    /// The row's id.
    pub outbox_id: i64,
    /// The event id, which is the same in every copy of the event.
    pub event_id: String,
    /// The Kafka key.
    pub aggregate_id: String,
    /// The destination topic.
    pub topic: String,
    /// The event type.
    pub event_type: String,
    /// The creation time, in RFC 3339 and UTC.
    pub created_at: String,
    /// `pending`, `retrying`, `blocked`, `parked`, `discarded` or `published`.
    pub state: String,
    /// In the state `blocked`, the earlier row of the same aggregate that must be published first.
    pub blocked_by: Option<i64>,
    /// `json`, `binary` or `tombstone`.
    pub payload_kind: &'static str,
    /// The first 200 characters of the payload as JSON. A binary payload is a string in Base64.
    pub payload_preview: String,
    #[serde(skip)]
    #[doc(hidden)]
    pub ids: EventIds,
    /// Only the console's Events page fills this in.
    #[serde(skip)]
    #[doc(hidden)]
    pub results: Vec<ConsumerResult>,
}

/// A [`Query`] whose values have been checked.
struct Filter<'a> {
    state: Option<&'a str>,
    in_state_at_consumer: &'a [Uuid],
    topic: Option<&'a str>,
    event_type: Option<&'a str>,
    aggregate: Option<&'a str>,
    since: Option<SystemTime>,
    until: Option<SystemTime>,
    limit: usize,
}

impl<'a> Filter<'a> {
    fn of(query: &'a Query) -> Result<Self> {
        let text = |field, value: &'a str| match value.contains('\0') {
            true => Err(invalid(field, "must not contain U+0000")),
            false => Ok(Some(value).filter(|value| !value.is_empty())),
        };
        let time = |field, value| {
            text(field, value)?.map(timestamp::parse).transpose().map_err(|why| invalid(field, why))
        };
        let filter = Self {
            state: text("state", &query.state)?,
            in_state_at_consumer: &query.in_state_at_consumer,
            topic: text("topic", &query.topic)?,
            event_type: text("type", &query.event_type)?,
            aggregate: text("aggregate", &query.aggregate)?,
            since: time("since", &query.since)?,
            until: time("until", &query.until)?,
            limit: query.limit.unwrap_or(DEFAULT_LIMIT),
        };
        if filter.state.is_some_and(|state| !STATES.contains(&state)) {
            Err(invalid("state", &format!("must be one of: {}", STATES.join(", "))))
        } else if !(1..=MAX_LIMIT).contains(&filter.limit) {
            Err(invalid("limit", &format!("must be from 1 to {MAX_LIMIT}")))
        } else if filter.since.zip(filter.until).is_some_and(|(since, until)| since >= until) {
            Err(invalid("since", "must be earlier than until"))
        } else {
            Ok(filter)
        }
    }
}

/// What one page has read from one outbox.
struct Scan {
    /// The matching rows, with the highest id first.
    rows: VecDeque<Row>,
    /// The id at which to continue after all of `rows`, or 0 at the end.
    next_id: i64,
}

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
        scans.push(
            match crate::find::with_timeout(&outbox.name, rows::scan(pool, outbox, &filter, highest_id)).await
            {
                Ok((scan, searched)) => {
                    page.searched.push(format!("{}: {searched}", outbox.name));
                    scan
                }
                Err(problem) => {
                    page.problems.push(problem);
                    Scan { rows: VecDeque::new(), next_id: highest_id }
                }
            },
        );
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

fn invalid(field: &str, why: &str) -> Error {
    Error::Invalid(format!("{field}: {why}"))
}

/// Tells JSON, binary payloads and tombstones apart. `json` is the start of the stored payload.
pub(crate) fn payload_kind(is_binary: bool, json: &str) -> &'static str {
    match (is_binary, json) {
        (false, _) => "json",
        (true, "null") => "tombstone",
        (true, _) => "binary",
    }
}
