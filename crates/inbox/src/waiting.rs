//! The changes to waiting events that both the receiver and operators make. Call them in a transaction.

use std::{sync::LazyLock, time::SystemTime};

use events::{Place, header};
use sha2::{Digest, Sha256};
use tokio_postgres::{Error, Row, types::Type};
use uuid::Uuid;

use crate::{event_uuid, session::Session};

/// The SQL condition that an unsettled predecessor holds back the row named `event`.
pub const IS_HELD: &str = include_str!("../sql/waiting/is_held.sql");

static PROMOTE: LazyLock<String> =
    LazyLock::new(|| include_str!("../sql/waiting/promote.sql").replace(":is_held", IS_HELD));

/// A Kafka record's exact bytes. `None` means null.
#[derive(Debug, Clone, Default)]
pub struct RawRecord<'a> {
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value.
    pub value: Option<&'a [u8]>,
    /// The headers' names, in order.
    pub header_names: Vec<&'a [u8]>,
    /// The value for each of `header_names`.
    pub header_values: Vec<Option<&'a [u8]>>,
}

/// A record to store.
pub struct NewEvent<'a> {
    /// The position at which the record was first published.
    pub first_place: &'a Place,
    /// The offset at which the record was read. It differs for a redriven copy.
    pub origin_offset: i64,
    /// The partition's generation in `inbox_offsets` when the record was read.
    pub generation: SystemTime,
    /// The partition count in the record's `outbox-after` header, or 0 if it has none for this topic.
    pub partition_count: i32,
    /// The result of [`key_text`], unless the key is null.
    pub key: Option<&'a str>,
    /// The id in the inbox, if the record has one.
    pub id: Option<Uuid>,
    /// The whole record.
    pub record: RawRecord<'a>,
}

/// The result of [`insert`].
pub struct Inserted {
    /// The row's id.
    pub row: i64,
    /// Whether the row existed, and the record is a newer redriven copy of it.
    pub is_new_copy: bool,
}

/// The keys whose waiting events a transaction has changed.
pub struct ChangedKeys(Vec<Row>);

/// Returns the text under which `key` is held. `aggregate` is the key if Postgres can store it as text.
#[must_use]
pub fn key_text(key: &[u8], aggregate: Option<&str>) -> String {
    aggregate.map_or_else(|| event_uuid(&key.escape_ascii().to_string()).to_string(), str::to_owned)
}

/// Stores `event` behind its key's earlier events, unless it is stored already. Call [`reconcile`] afterwards.
pub async fn insert(session: Session<'_>, event: &NewEvent<'_>) -> Result<Inserted, Error> {
    let NewEvent { first_place, record, .. } = event;
    let bytes = record.key.into_iter().chain(record.value).chain(record.header_names.iter().copied());
    let bytes: usize = bytes.chain(record.header_values.iter().copied().flatten()).map(<[u8]>::len).sum();

    let rows = session
        .query(
            include_str!("../sql/waiting/insert.sql"),
            &[
                (&first_place.topic, Type::TEXT),
                (&first_place.partition, Type::INT4),
                (&event.generation, Type::TIMESTAMPTZ),
                (&first_place.offset, Type::INT8),
                (&event.origin_offset, Type::INT8),
                (&digest(record), Type::BYTEA),
                (&event.key.map(str::as_bytes), Type::BYTEA),
                (&event.id, Type::UUID),
                (&record.key, Type::BYTEA),
                (&record.value, Type::BYTEA),
                (&record.header_names, Type::BYTEA_ARRAY),
                (&record.header_values, Type::BYTEA_ARRAY),
                (&(bytes as i32), Type::INT4),
                (&event.partition_count, Type::INT4),
            ],
        )
        .await?;
    Ok(Inserted { row: rows[0].try_get("id")?, is_new_copy: rows[0].try_get("is_new_copy")? })
}

/// Returns the value of the column `digest`, which a record shares with its redriven copies.
#[must_use]
pub fn digest(record: &RawRecord<'_>) -> Vec<u8> {
    let headers = record.header_names.iter().zip(&record.header_values);
    let original = headers.filter(|(name, _)| **name != header::REDRIVEN_FROM.as_bytes());

    let mut hash = Sha256::new();
    for part in original.flat_map(|(name, value)| [Some(*name), *value]).chain([record.key, record.value]) {
        hash.update(part.map_or(-1, |bytes| bytes.len() as i64).to_be_bytes());
        hash.update(part.unwrap_or_default());
    }
    hash.finalize()[..16].to_vec()
}

/// Reads the record of a row.
pub fn record_of(row: &Row) -> Result<RawRecord<'_>, Error> {
    Ok(RawRecord {
        key: row.try_get("key")?,
        value: row.try_get("value")?,
        header_names: row.try_get("header_names")?,
        header_values: row.try_get("header_values")?,
    })
}

/// Schedules an immediate retry of the failed events among `rows`, ahead of other retries. Call [`reconcile`]
/// afterwards.
pub async fn wake(session: Session<'_>, rows: &[i64]) -> Result<(), Error> {
    query_rows(session, include_str!("../sql/waiting/wake.sql"), rows).await.map(drop)
}

/// Updates the holds of new or changed `rows`, and lets the first event of each of their keys proceed.
pub async fn reconcile(session: Session<'_>, rows: &[i64]) -> Result<ChangedKeys, Error> {
    let keys = ChangedKeys(query_rows(session, include_str!("../sql/waiting/mirror_holds.sql"), rows).await?);
    promote(session, &keys).await?;
    Ok(keys)
}

/// Deletes `rows`, and lets their successors proceed. The transaction must have stored or checked their event ids.
pub async fn delete(session: Session<'_>, rows: &[i64]) -> Result<ChangedKeys, Error> {
    let keys = ChangedKeys(query_rows(session, include_str!("../sql/waiting/delete.sql"), rows).await?);
    promote(session, &keys).await?;
    Ok(keys)
}

async fn query_rows(session: Session<'_>, sql: &'static str, rows: &[i64]) -> Result<Vec<Row>, Error> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    session.query(sql, &[(&rows, Type::INT8_ARRAY)]).await
}

/// Lets the first event of each key proceed.
///
/// A receiver repeats this after its commit. One receiver can delete a key's last event while another stores the next
/// one in another partition, and neither transaction sees the other's change.
pub async fn promote(session: Session<'_>, ChangedKeys(keys): &ChangedKeys) -> Result<(), Error> {
    if keys.is_empty() {
        return Ok(());
    }

    let topics: Vec<&str> = keys.iter().map(|key| key.try_get("topic")).collect::<Result<_, _>>()?;
    let names: Vec<&str> = keys.iter().map(|key| key.try_get("aggregate_id")).collect::<Result<_, _>>()?;
    session.query(&PROMOTE, &[(&topics, Type::TEXT_ARRAY), (&names, Type::TEXT_ARRAY)]).await.map(drop)
}
