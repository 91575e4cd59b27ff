//! The stored form of a spilled event. It is part of the format version, and `docs/design/connector.md` describes it.

use std::collections::HashSet;

use messaging::{Headers, Record};
use outbox::{
    PendingRow,
    bridge::ERROR_HEADER,
    internal::connector::{SPILLED_HEADER, SourceRow, SpillRow},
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
    /// `None` for a row that cannot be mapped, and for the later rows of its aggregate.
    records: Vec<Option<RawRecord>>,
}

impl<'c> Spilled<'c> {
    /// A stored source row is mapped again, so a redrive applies a corrected connector file.
    pub(crate) fn read(rows: &'c [PendingRow<'c>], router: &dyn Router) -> Self {
        let decode = |row: &PendingRow<'_>| match row.headers.get(SPILLED_HEADER)?.as_str() {
            RECORD => serde_json::from_str(row.payload).ok(),
            ROW => router.route(&serde_json::from_str(row.payload).ok()?).record.ok(),
            _ => None,
        };
        let mut unmapped = HashSet::new();
        let mut records = Vec::with_capacity(rows.len());
        for row in rows {
            let record = if unmapped.contains(row.aggregate_id) { None } else { decode(row) };
            if record.is_none() {
                unmapped.insert(row.aggregate_id);
            }
            records.push(record);
        }
        Self { rows, records }
    }

    pub(crate) fn records(&self) -> Vec<Record<'_>> {
        let pairs = self.rows.iter().zip(&self.records);
        pairs
            .map(|(row, record)| match record {
                Some(record) => record.for_producer(&row.event_id),
                // The producer refuses the first such record of an aggregate, and holds back the others.
                None => Record {
                    topic: UNMAPPED_TOPIC,
                    key: row.aggregate_id.as_bytes(),
                    payload: &[],
                    headers: Headers::default(),
                },
            })
            .collect()
    }
}
