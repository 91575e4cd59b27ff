//! The rows of captured tables, with their values as text. The spill stores these types as JSON.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::{
    Error,
    pgoutput::{self, Relation},
    wal::{Decoder, Transaction, WalReader},
};

/// The replication stream of a connector's slot.
pub type Reader = WalReader<Relations>;

/// A captured table, as it was when a row was inserted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Table {
    /// The schema's unquoted name.
    pub schema: String,
    /// The table's unquoted name.
    pub name: String,
    /// The columns, in the order of a row's values.
    pub columns: Vec<Column>,
}

/// A column of a captured table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Column {
    /// The column's unquoted name.
    pub name: String,
    /// The name in `pg_type`, or `enum`. A domain has the name of its base type.
    pub type_name: String,
    /// The `atttypmod`, which holds for example a number's precision and scale.
    pub type_modifier: i32,
    /// An enum's labels, separated by commas.
    pub labels: Option<String>,
    /// Whether the column may be null.
    pub is_optional: bool,
    /// The `DEFAULT` expression.
    pub default: Option<String>,
}

/// Identifies a row in the WAL. The row's own LSN would not, because the rows of one `COPY` can share it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventPosition {
    /// The LSN of the transaction's commit.
    pub commit_lsn: u64,
    /// The row's number among its transaction's inserts into all published tables, starting at 1.
    pub ordinal: u64,
}

/// Everything from which an event is computed.
#[derive(Debug, Serialize, Deserialize)]
pub struct SourceRow<'a> {
    /// The row's table.
    pub table: Cow<'a, Table>,
    /// One value for each of the table's columns.
    pub values: Vec<Option<Cow<'a, str>>>,
    /// The row's position in the WAL.
    pub position: EventPosition,
    /// The commit time of the row's transaction.
    #[serde(with = "time::serde::rfc3339")]
    pub committed_at: OffsetDateTime,
}

pub(super) struct KnownRelation {
    pub(super) message: Relation,
    /// The leader sets this when it handles the table's first row. It is `None` if the table is not captured.
    pub(super) table: OnceLock<Option<Table>>,
}

/// An Insert message.
pub struct Inserted {
    pub(super) relation: Arc<KnownRelation>,
    pub(super) transaction: Transaction,
    data: Bytes,
}

impl Inserted {
    /// The row's position in the WAL.
    #[must_use]
    pub fn position(&self) -> EventPosition {
        EventPosition { commit_lsn: self.transaction.commit_lsn, ordinal: self.transaction.inserts }
    }

    pub(super) fn captured(&self) -> Option<CapturedRow<'_>> {
        Some(CapturedRow { insert: self, table: self.relation.table.get()?.as_ref()? })
    }
}

#[derive(Clone, Copy)]
pub(super) struct CapturedRow<'a> {
    insert: &'a Inserted,
    table: &'a Table,
}

impl<'a> CapturedRow<'a> {
    pub(super) fn decode(self) -> Result<SourceRow<'a>, Error> {
        let text = |bytes| str::from_utf8(bytes).map(Cow::Borrowed);
        let values: Result<_, _> =
            self.values()?.into_iter().map(|value| value.map(text).transpose()).collect();
        Ok(self.with_values(values.map_err(|_| Error::Decode("a text value is not UTF-8"))?))
    }

    pub(super) fn values(self) -> Result<Vec<Option<&'a [u8]>>, Error> {
        let data = &self.insert.data;
        let ranges = pgoutput::value_ranges(data, self.table.columns.len(), pgoutput::TEXT)
            .ok_or(Error::Decode("malformed Insert message"))?;
        Ok(ranges.into_iter().map(|range| range.map(|range| &data[range])).collect())
    }

    pub(super) fn with_values(self, values: Vec<Option<Cow<'a, str>>>) -> SourceRow<'a> {
        SourceRow {
            table: Cow::Borrowed(self.table),
            values,
            position: self.insert.position(),
            committed_at: self.insert.transaction.committed_at,
        }
    }
}

/// The tables of a stream, by their relation id.
#[derive(Default)]
pub struct Relations(HashMap<u32, Arc<KnownRelation>>);

impl Decoder for Relations {
    type Row = Inserted;

    /// Spilling holds several copies of a batch.
    const MAX_BATCH_BYTES: usize = 2 << 20;

    fn relation(&mut self, data: &Bytes) -> Result<(), Error> {
        let message = Relation::parse(data)?;
        self.0.insert(message.id, Arc::new(KnownRelation { message, table: OnceLock::new() }));
        Ok(())
    }

    fn insert(&self, data: Bytes, transaction: Transaction) -> Result<Option<Inserted>, Error> {
        let relation = pgoutput::table_of(&data, &self.0)?;
        let is_foreign = matches!(relation.table.get(), Some(None));
        // A message can share its allocation with a much larger one.
        let copy = || Bytes::copy_from_slice(&data);
        Ok((!is_foreign).then(|| Inserted { relation: Arc::clone(relation), transaction, data: copy() }))
    }
}
