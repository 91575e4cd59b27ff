//! Turns waiting events into dead letters before a rollback, because a 1.2.0 receiver does not read `inbox_waiting`.

use events::Place;
use inbox::{
    Accepted, Blocker,
    internal::{Session, reason_ending, waiting},
};
use messaging::{DeadLetters, KafkaOptions, internal::Verbatim};
use outbox::Decider;
use tokio_postgres::{Row, types::Type};
use uuid::Uuid;

use super::{
    control::{audit, refuse_members},
    is_receiver, open_migrated,
};
use crate::{Database, Error, Result, dead_letters::index::batches_by, error::Context};

/// A dead letter's reason is cut after 1,000 characters, and must keep its ending.
const ERROR_CHARS: usize = 900;

/// Finds a key whose order does not follow from its offsets alone. Its next event would have the current generation.
const SPANNING_KEY: &str = "
    select aggregate_id
      from (select topic, partition, aggregate_id, min(generation) as oldest, max(generation) as newest
              from inbox_waiting where consumer = $1 and holds_key group by topic, partition, aggregate_id) w
     where oldest < newest
        or oldest < (select max(generation) from inbox_offsets o
                      where (o.consumer, o.topic, o.partition) = ($1, w.topic, w.partition))
        or newest > (select min(since) from dead_letter_waits d
                      where (d.consumer, d.topic, d.aggregate_id, d.partition)
                            = ($1, w.topic, w.aggregate_id, w.partition))
     limit 1";

const LIST: &str = "
    select id, bytes from inbox_waiting where consumer = $1 order by topic, partition, generation, record_offset, id";

const READ: &str = "
    select topic, partition, origin_offset, event_id, last_error, key, value, header_names, header_values,
           (select min(d.record_offset) from dead_letter_waits d
             where (d.consumer, d.topic, d.aggregate_id, d.partition) = ($1, w.topic, w.aggregate_id, w.partition)
               and d.record_offset < w.record_offset) as blocker
      from inbox_waiting w where id = any ($2)
     order by topic, partition, generation, record_offset, id";

/// Keeps the rows' holds, which now belong to their dead letters.
const DELETE: &str = "delete from inbox_waiting where id = any ($2) and (consumer = $1) is true";

const UNREGISTER: &str = "
    delete from inbox_consumers where consumer = $1 and not exists (select from inbox_waiting where consumer = $1)";

struct Listed {
    id: i64,
    bytes: i32,
}

/// Moves every waiting event to its dead letter topic, and removes the registration. Returns the number of events.
///
/// A parked event gets a new dead letter too, because its first one may have expired. Only the latest one counts.
pub async fn export_waiting(
    database: &Database,
    kafka: &KafkaOptions,
    consumer: &str,
    decider: Decider<'_>,
    dry_run: bool,
) -> Result<usize> {
    let client = open_migrated(database).await?;
    let session = Session::new(&client, consumer);
    refuse_members(session, kafka).await?;
    if let Some(row) = session.query(SPANNING_KEY, &[]).await?.first() {
        let key: &str = row.try_get("aggregate_id")?;
        return Err(Error::Invalid(format!(
            "the key {key:?} spans generations of a recreated or truncated topic, and version 1.2.0 would reorder \
             its events; retry or skip them first"
        )));
    }

    let mut events = Vec::new();
    for row in session.query(LIST, &[]).await? {
        events.push(Listed { id: row.try_get("id")?, bytes: row.try_get("bytes")? });
    }
    if dry_run {
        return Ok(events.len());
    }

    // The audit entry comes first, so that an interrupted export has one too.
    audit(session, "export", &format!("{} waiting event(s)", events.len()), decider).await?;
    let mut writer = DeadLetters::new(kafka, consumer);
    for batch in batches_by(&events, |event| event.bytes as usize) {
        let ids: Vec<i64> = batch.iter().map(|event| event.id).collect();
        export_batch(session, &mut writer, &ids).await?;
    }

    session.query(UNREGISTER, &[]).await?;
    if is_receiver(session).await? {
        return Err(Error::Unfinished(
            "new events are waiting; stop every receiver, and export again".to_owned(),
        ));
    }
    Ok(events.len())
}

async fn export_batch(session: Session<'_>, writer: &mut DeadLetters, ids: &[i64]) -> Result<()> {
    let mut records = Vec::new();
    let mut reasons = Vec::new();
    for row in session.query(READ, &[(&ids, Type::INT8_ARRAY)]).await? {
        let origin = Place {
            topic: row.try_get("topic")?,
            partition: row.try_get("partition")?,
            offset: row.try_get("origin_offset")?,
        };
        reasons.push(reason(&row, &origin)?);
        records.push(Verbatim::from_raw(origin, waiting::record_of(&row)?));
    }

    let mut letters: Vec<_> = records.iter().zip(reasons).collect();
    let written = writer.write_verbatim(&mut letters).await;
    written.context("the export stopped; check the dead letter topic, and export again")?;

    session.query(DELETE, &[(&ids, Type::INT8_ARRAY)]).await?;
    Ok(())
}

fn reason(row: &Row, origin: &Place) -> Result<String> {
    let error: Option<String> = row.try_get("last_error")?;
    let blocker: Option<i64> = row.try_get("blocker")?;
    let id: Option<Uuid> = row.try_get("event_id")?;

    let blocker =
        blocker.map(|offset| Blocker { place: Place { offset, ..origin.clone() }, outbox_id: None });
    let cause = error.or_else(|| Accepted::Waits(blocker?).blocked_reason());
    let cause = cause.as_deref().unwrap_or("exported before its first attempt");
    let ending = reason_ending(id);
    Ok(format!("{cause:.ERROR_CHARS$}{ending}"))
}
