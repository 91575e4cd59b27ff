//! The rows of a claim.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value as Json, value::RawValue};
use time::OffsetDateTime;
use tokio_postgres::{Client, Error as DbError, Row};
use uuid::Uuid;

use crate::statements::Query;

/// The earlier failures of a row that is being retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    /// The number of attempts so far.
    pub attempts: i32,
    /// Why the last attempt failed.
    pub reason: String,
    /// How long the attempts have been failing with this same `reason`.
    pub age: Duration,
}

/// One row that waits to be published, borrowed from its claim.
#[derive(Debug, Clone)]
pub struct PendingRow<'c> {
    /// The row's id.
    pub id: i64,
    /// When the row's transaction began.
    pub created_at: OffsetDateTime,
    /// The id of the event's aggregate, which becomes the record key.
    pub aggregate_id: &'c str,
    /// The destination topic.
    pub topic: &'c str,
    /// The payload, in Postgres's text form of `jsonb`.
    pub payload: &'c str,
    /// The event's UUID.
    pub event_id: Uuid,
    /// The `event_type` column. If the column is null, this is the payload's `type` field. If that is missing too, it
    /// is `unknown`.
    pub event_type: &'c str,
    /// The name of the outbox.
    pub source: &'c str,
    /// Additional record headers.
    pub headers: BTreeMap<String, String>,
    /// The earlier failures, if the row is being retried.
    pub blocked: Option<&'c Blocked>,
}

/// A row's primary key. The id alone is not unique, because ids repeat if `outbox_id_seq` is set back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RowKey {
    pub(crate) id: i64,
    pub(crate) created_at: OffsetDateTime,
}

impl RowKey {
    pub(crate) fn of(row: &Row) -> Result<Self, DbError> {
        Ok(Self { id: row.try_get("id")?, created_at: row.try_get("created_at")? })
    }

    /// The keys as two arrays, for `unnest`.
    pub(crate) fn columns(keys: &[Self]) -> (Vec<i64>, Vec<OffsetDateTime>) {
        keys.iter().map(|key| (key.id, key.created_at)).unzip()
    }
}

/// A result row of `fetch_pending.sql`.
pub(crate) struct FetchedRow {
    pub(crate) key: RowKey,
    pub(super) shard: i16,
    /// The earlier failures, if this row was rejected before and is now being retried.
    pub(super) blocked: Option<Blocked>,
    /// Whether the row's content was read. If false, `columns` has only the primary key and the shard.
    pub(super) loaded: bool,
    columns: Row,
}

impl FetchedRow {
    pub(super) fn all(rows: Vec<Row>) -> Result<Vec<Self>, DbError> {
        rows.into_iter().map(Self::new).collect()
    }

    fn new(columns: Row) -> Result<Self, DbError> {
        let loaded = columns.try_get::<_, Option<bool>>("loaded")? == Some(true);
        Ok(Self {
            key: RowKey::of(&columns)?,
            shard: columns.try_get("shard")?,
            blocked: None,
            loaded,
            columns,
        })
    }

    pub(super) fn aggregate_id(&self) -> Result<&str, DbError> {
        self.columns.try_get("aggregate_id")
    }

    pub(crate) fn event_id(&self) -> Result<Uuid, DbError> {
        self.columns.try_get("event_id")
    }

    pub(super) fn decode(&self) -> Result<PendingRow<'_>, DbError> {
        Ok(PendingRow {
            id: self.key.id,
            created_at: self.key.created_at,
            aggregate_id: self.aggregate_id()?,
            topic: self.columns.try_get("topic")?,
            payload: self.columns.try_get("payload")?,
            event_id: self.event_id()?,
            event_type: self.columns.try_get("event_type")?,
            source: self.columns.try_get("source")?,
            headers: parse_headers(self.columns.try_get("headers")?),
            blocked: self.blocked.as_ref(),
        })
    }
}

/// Runs `update` on the rows with `keys`, and returns the number of rows changed. `update` must take the same
/// parameters as `mark_published.sql`.
pub(crate) async fn update_rows(client: &Client, update: &Query, keys: &[RowKey]) -> Result<u64, DbError> {
    if keys.is_empty() {
        return Ok(0);
    }
    let (ids, created) = RowKey::columns(keys);
    update.execute(client, &[&ids, &created.iter().min(), &created.iter().max(), &created]).await
}

/// Parses the `headers` column. This function is lenient and never fails, because an error would keep the row's whole
/// shard from being published. A header whose value is null is omitted, and any other value that is not a string
/// becomes its JSON text.
pub(crate) fn parse_headers(column: Option<&str>) -> BTreeMap<String, String> {
    let Some(column) = column else { return BTreeMap::new() };
    // The common case: every value is a string.
    if let Ok(texts) = serde_json::from_str(column) {
        return texts;
    }
    let parsed: BTreeMap<String, &RawValue> = serde_json::from_str(column).unwrap_or_default();
    let text = |raw: &RawValue| match serde_json::from_str(raw.get()) {
        Ok(Json::Null) => None,
        Ok(Json::String(text)) => Some(text),
        Ok(value) if !has_float(&value) => Some(value.to_string()),
        // Use the JSON text as Postgres sent it, because converting a number to `f64` could lose digits.
        _ => Some(raw.get().to_owned()),
    };
    parsed.into_iter().filter_map(|(name, raw)| Some((name, text(raw)?))).collect()
}

fn has_float(value: &Json) -> bool {
    match value {
        Json::Array(items) => items.iter().any(has_float),
        Json::Object(fields) => fields.values().any(has_float),
        other => other.is_f64(),
    }
}
