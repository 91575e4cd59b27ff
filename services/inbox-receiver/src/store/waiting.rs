//! Writes and loads waiting events.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use events::Place;
use futures::future::try_join_all;
use inbox::{
    Session,
    waiting::{self, NewEvent, RawRecord},
};
use messaging::{Header, Received};
use tokio_postgres::{Error, Row, types::Type};

use super::{Save, connection::column};
use crate::{
    event::{Event, WaitingRow},
    rules::{
        Run, Share, Size, Waiting,
        retry::{Failure, History, Schedule},
    },
};

/// The number of events whose statements are sent without waiting for the results.
const PIPELINE: usize = 200;

/// Returns the events' rows.
pub(super) async fn write_all(session: Session<'_>, events: &[Waiting]) -> Result<Vec<i64>, Error> {
    let mut rows = Vec::new();
    for chunk in events.chunks(PIPELINE) {
        rows.extend(try_join_all(column(chunk, |one| write(session, one))).await?);
    }
    Ok(rows)
}

async fn write(session: Session<'_>, waiting: &Waiting) -> Result<i64, Error> {
    let Waiting { event, history, .. } = waiting;
    let row = match event.row {
        Some(row) => row,
        None => WaitingRow { id: insert(session, event).await?, revision: 0 },
    };
    if event.row.is_some() || history.failure.is_some() || history.may_commit {
        record_failure(session, row, waiting).await?;
    }
    Ok(row.id)
}

async fn insert(session: Session<'_>, event: &Event) -> Result<i64, Error> {
    let record = &event.record;
    let new = NewEvent {
        first_place: &record.first_place(),
        origin_offset: record.offset,
        generation: event.generation,
        partition_count: event.partition_count,
        key: event.key.as_deref(),
        id: event.id,
        record: RawRecord {
            key: record.nullable_key(),
            value: record.nullable_value(),
            header_names: column(&record.headers, Header::raw_name),
            header_values: column(&record.headers, |header| header.value.as_deref()),
        },
    };
    let inserted = waiting::insert(session, &new).await?;

    if inserted.is_new_copy {
        waiting::wake(session, &[inserted.row]).await?;
    }
    Ok(inserted.row)
}

async fn record_failure(session: Session<'_>, row: WaitingRow, waiting: &Waiting) -> Result<(), Error> {
    let Waiting { event, history, schedule, holds_key } = waiting;
    let mut delay_s = None;
    let mut rank = None;
    let mut ack = None;
    match *schedule {
        Schedule::After { delay, priority } => {
            delay_s = Some(delay.as_secs_f64());
            rank = Some(priority as i16);
        }
        Schedule::Parked { dead_letter } => ack = dead_letter,
        // Nothing would release an event without a key.
        Schedule::AfterPredecessors => delay_s = event.key.is_none().then_some(0.0),
    }

    session
        .query(
            include_str!("../../sql/record_failure.sql"),
            &[
                (&row.id, Type::INT8),
                (&row.revision, Type::INT4),
                (&event.id, Type::UUID),
                (&history.attempts, Type::INT4),
                (&history.failure.map(Failure::label), Type::TEXT),
                (&history.error.replace('\0', " ").into_bytes(), Type::BYTEA),
                (&history.may_commit, Type::BOOL),
                (&history.is_unproved, Type::BOOL),
                (&delay_s, Type::FLOAT8),
                (&rank, Type::INT2),
                (&matches!(schedule, Schedule::Parked { .. }), Type::BOOL),
                (&(history.failing_for.as_millis() as i64), Type::INT8),
                (holds_key, Type::BOOL),
                (&ack.map(|ack| ack.partition), Type::INT4),
                (&ack.map(|ack| ack.offset), Type::INT8),
                (&event.record.offset, Type::INT8),
            ],
        )
        .await
        .map(drop)
}

pub(super) async fn load(
    session: Session<'_>,
    save: &Save,
    share: Share,
    room: Size,
    id_header: &'static str,
) -> Result<Vec<Run>, Error> {
    if room.events == 0 || room.bytes == 0 {
        return Ok(Vec::new());
    }

    let rows = session
        .query(
            include_str!("../../sql/load.sql"),
            &[
                (&(share.priority() as i16), Type::INT2),
                (&save.loaded_rows, Type::INT8_ARRAY),
                (&(room.events as i64), Type::INT8),
                (&(room.bytes as i64), Type::INT8),
                (&column(&save.partitions, |one| &one.name.topic), Type::TEXT_ARRAY),
                (&column(&save.partitions, |one| one.name.partition), Type::INT4_ARRAY),
                (&column(&save.partitions, |one| one.topic_size), Type::INT4_ARRAY),
                (&matches!(share, Share::FirstRetries(_)), Type::BOOL),
            ],
        )
        .await?;

    let mut runs: Vec<Run> = Vec::new();
    for row in &rows {
        if row.try_get::<_, i64>("run")? == row.try_get::<_, i64>("id")? {
            let partition = save.partitions[row.try_get::<_, i64>("owner")? as usize - 1].name.clone();
            let due_at = row.try_get("next_attempt_at")?;
            runs.push(Run { partition, share, due_at, history: history_of(row)?, events: VecDeque::new() });
        }
        if let Some(run) = runs.last_mut() {
            run.events.push_back(Arc::new(event_of(row, id_header)?));
        }
    }
    Ok(runs)
}

/// Reads the id from the record again, because an operator may have corrected `id_header`.
fn event_of(row: &Row, id_header: &'static str) -> Result<Event, Error> {
    let place = Place {
        topic: row.try_get("topic")?,
        partition: row.try_get("partition")?,
        offset: row.try_get("origin_offset")?,
    };
    let RawRecord { key, value, header_names, header_values } = waiting::record_of(row)?;
    let record = Received::new(place, key, value, header_names.into_iter().zip(header_values));
    Ok(Event {
        row: Some(WaitingRow { id: row.try_get("id")?, revision: row.try_get("revision")? }),
        partition_count: row.try_get("partition_count")?,
        first_offset: row.try_get("record_offset")?,
        ..Event::new(record, row.try_get("generation")?, id_header)
    })
}

fn history_of(row: &Row) -> Result<History, Error> {
    Ok(History {
        attempts: row.try_get("attempts")?,
        failing_for: Duration::from_millis(row.try_get::<_, i64>("failing_ms")?.unsigned_abs()),
        may_commit: row.try_get("may_commit")?,
        is_unproved: row.try_get("is_unproved")?,
        ..History::default()
    })
}
