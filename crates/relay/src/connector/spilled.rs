//! The stored form of a spilled event. It is part of the format version, and `docs/design/connector.md` describes it.

use std::collections::HashSet;

use messaging::{Headers, Record};
use outbox::{
    PendingRow,
    bridge::ERROR_HEADER,
    connector::{SPILLED_HEADER, SourceRow, SpillRow},
};

use super::event::{Event, RawRecord, Router, UNMAPPED_TOPIC};

/// The payload is a [`RawRecord`].
const RECORD: &str = "record";
/// The payload is a [`SourceRow`] that could not be mapped.
const ROW: &str = "row";

pub(super) fn to_row(event: Event, source: &SourceRow<'_>) -> Result<SpillRow, serde_json::Error> {
    let mut headers = serde_json::to_value(event.trace_context())?;
    let payload = match &event.record {
        Ok(record) => {
            headers[SPILLED_HEADER] = RECORD.into();
            serde_json::to_string(record)?
        }
        Err(cause) => {
            let table = &source.table;
            headers[SPILLED_HEADER] = ROW.into();
            headers[ERROR_HEADER] =
                format!("the connector cannot map a row of {}.{}: {cause}", table.schema, table.name).into();
            serde_json::to_string(source)?
        }
    };
    Ok(SpillRow {
        topic: event.topic().to_owned(),
        aggregate_id: event.aggregate_id,
        event_id: event.id,
        event_type: event.event_type,
        payload,
        headers,
    })
}

/// A batch of the spill.
pub(crate) struct Spilled<'c> {
    rows: &'c [PendingRow<'c>],
    contents: Vec<Content>,
}

enum Content {
    Record(RawRecord),
    /// The row, or an earlier row of its aggregate, cannot be mapped.
    Unmapped,
    /// The row did not come from the stream. A timer's event is such a row.
    Ordinary,
}

impl<'c> Spilled<'c> {
    /// A stored source row is mapped again, so a redrive applies a corrected connector file.
    pub(crate) fn read(rows: &'c [PendingRow<'c>], router: &dyn Router) -> Self {
        let decode = |form: &str, payload| match form {
            RECORD => serde_json::from_str(payload).ok(),
            ROW => router.route(&serde_json::from_str(payload).ok()?).record.ok(),
            _ => None,
        };
        let mut unmapped = HashSet::new();
        let mut contents = Vec::with_capacity(rows.len());
        for row in rows {
            let content = match row.headers.get(SPILLED_HEADER) {
                _ if unmapped.contains(row.aggregate_id) => Content::Unmapped,
                Some(form) => decode(form, row.payload).map_or(Content::Unmapped, Content::Record),
                None => Content::Ordinary,
            };
            if matches!(content, Content::Unmapped) {
                unmapped.insert(row.aggregate_id);
            }
            contents.push(content);
        }
        Self { rows, contents }
    }

    /// The topic of a row's record. A row that was mapped again still has [`UNMAPPED_TOPIC`] in its own column.
    pub(crate) fn topic(&self, position: usize) -> &str {
        match &self.contents[position] {
            Content::Record(raw) => &raw.topic,
            Content::Unmapped | Content::Ordinary => self.rows[position].topic,
        }
    }

    /// `records` has each row in Brew's own format.
    pub(crate) fn replace_in<'r>(&'r self, records: &mut [Record<'r>]) {
        for ((row, content), record) in self.rows.iter().zip(&self.contents).zip(records) {
            match content {
                Content::Record(raw) => *record = raw.for_producer(&row.event_id),
                // The producer refuses the first such record of an aggregate, and holds back the others.
                Content::Unmapped => {
                    *record = Record::new(UNMAPPED_TOPIC, record.key, &[], Headers::default())
                }
                Content::Ordinary => {}
            }
        }
    }
}
