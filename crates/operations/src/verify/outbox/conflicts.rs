//! Finds the event ids that have several payloads. A consumer that recognises duplicates by the event id applies only
//! one of them.

use std::collections::{HashMap, HashSet};

use uuid::Uuid;

use super::{
    ConflictingId, Report,
    report::MAX_EXAMPLES,
    sources::{Event, Record, Row},
};

/// Adds the conflicts of one bucket to `report`. An id counts if it has a row. Its other payload can be in a record
/// whose row is outside the window, was pruned, or was lost in a restore.
pub(super) fn check(rows: &[Row], records: &HashMap<Event, Vec<Record>>, report: &mut Report) {
    // A row that differs from its own records is reported as missing, so a row counts only if it has no record.
    let of_rows =
        rows.iter().filter(|row| !records.contains_key(&row.event)).map(|row| (row.event, row.content));
    let of_records = records.values().flatten().map(|record| (record.event, record.content));

    let mut values = HashMap::new();
    let mut conflicting = HashSet::new();
    for ((event_id, _), content) in of_rows.chain(of_records) {
        if *values.entry(event_id).or_insert(content.value) != content.value {
            conflicting.insert(event_id);
        }
    }

    let mut newest_rows = HashMap::<Uuid, &Row>::new();
    for row in rows.iter().filter(|row| conflicting.contains(&row.event.0)) {
        let newest = newest_rows.entry(row.event.0).or_insert(row);
        if newest.event.1 < row.event.1 {
            *newest = row;
        }
    }

    report.conflicts += newest_rows.len() as u64;
    let room = MAX_EXAMPLES - report.conflicting_ids.len();
    report.conflicting_ids.extend(newest_rows.into_values().take(room).map(|row| ConflictingId {
        event_id: row.event.0,
        outbox_id: row.event.1,
        topic: row.topic.clone(),
        aggregate_id: row.aggregate_id.clone(),
        written_by: row.written_by.clone(),
    }));
}
