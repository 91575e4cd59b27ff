//! An id in the inbox has one of two **forms**: the event id with the outbox id and the source, or the event id alone.
//! The second form has the outbox id 0 and an empty source. The SQL functions store only that one.

use events::Envelope;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement, Value,
    prelude::TimeDateTimeWithTimeZone,
};
use uuid::Uuid;

use crate::encoding::StoredTexts;

/// An outbox id, a source and an event id.
pub(crate) type EventKey = (i64, String, Uuid);

/// What makes two records the same event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// The event id, which a timer or a follow-up keeps when a restore repeats it under a new outbox id. The inbox
    /// stores both forms, so it also agrees with a program that has stored or will read only one of them.
    EventId,
    /// The outbox id, the source and the event id together. The inbox stores one row.
    OutboxRow,
}

impl Identity {
    /// The key that all copies of an event share.
    pub(crate) fn key(self, envelope: &Envelope, texts: &StoredTexts) -> EventKey {
        match self {
            Self::EventId => (0, String::new(), envelope.event_id.0),
            Self::OutboxRow => (envelope.outbox_id.0, texts.of(&envelope.source), envelope.event_id.0),
        }
    }

    /// The keys to store for one record, starting with [`Self::key`]. The two can be equal.
    pub(crate) fn stored_keys(self, envelope: &Envelope, texts: &StoredTexts) -> [EventKey; 2] {
        [self, Self::OutboxRow].map(|identity| identity.key(envelope, texts))
    }
}

/// Adds the event id alone to a chunk of the rows that `consumer` stored before the time `before`. Up to version 1.6.0,
/// a Rust consumer stored only the form with the outbox id.
///
/// Start with `None`, and pass each result to the next call. Returns `None` when all rows have both forms.
pub async fn add_event_ids(
    db: &DatabaseConnection,
    consumer: &str,
    before: Option<TimeDateTimeWithTimeZone>,
) -> Result<Option<TimeDateTimeWithTimeZone>, DbErr> {
    let values: [Value; 2] = [consumer.into(), before.into()];
    let sql = include_str!("../sql/add_event_ids.sql");

    let tx = database::session::begin_on_pool(db).await?;
    let row = tx.query_one_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    tx.commit().await?;
    row.map_or(Ok(None), |row| row.try_get("", "reached"))
}
