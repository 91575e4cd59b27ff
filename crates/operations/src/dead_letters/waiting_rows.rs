//! Applies decisions about a receiver's dead letters to its waiting events. Call the changes in a transaction.
//!
//! A dead letter of a 1.2.0 receiver has no waiting event. To **import** it is to store it as one.

use std::{collections::BTreeSet, time::UNIX_EPOCH};

use database::Decider;
use events::Place;
use inbox::{
    Parameters, Session,
    decisions::Action,
    reasons::NO_ID_IN_REASON,
    waiting::{self, NewEvent, RawRecord},
};
use messaging::{Header, dead_letter::DeadLetter};
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::{
    index::{Position, positions},
    letter::envelope,
};
use crate::{Result, timestamp};

const HOLDS_WITHOUT_ROWS: &str = "
    select partition, record_offset, aggregate_id from dead_letter_waits where (consumer, topic) = ($1, $2)
    except
    select partition, record_offset, aggregate_id from inbox_waiting where (consumer, topic) = ($1, $2)";

const FIND: &str = "
    select id from inbox_waiting
     where (record_offset, partition, topic, digest) = ($4, $3, $2, $5) and (consumer = $1) is true";

/// Only its time, $4, shows whether a dead letter belongs to the partition's current generation.
const GENERATION: &str = "
    select coalesce(max(generation), 'epoch') as generation, (array_agg(topic_id))[1] as topic_id from inbox_offsets
     where (consumer, consumer_group, topic, partition) = ($1, $1, $2, $3) and generation <= $4";

const FORGET_DEAD_LETTERS: &str = "
    update inbox_waiting set dead_letter_partition = null, dead_letter_offset = null, dead_letter_origin = null
     where id = any ($2) and (consumer = $1) is true and dead_letter_offset is not null";

const RELEASE: &str = "
    delete from dead_letter_waits
     where (consumer, topic, aggregate_id, partition, record_offset) = ($1, $2, inbox_text($5), $3, $4)";

/// `now()` equals the `processed_at` of a discarded event's inbox row. Find matches the two rows by that time.
const RECORD: &str = "
    insert into dead_letter_decisions (at, action, topic, partition, record_offset, origin, by_whom, why)
    select now(), $1, topic, partition, record_offset, origin, $2, $3
      from unnest($4, $5, $6, $7) as letter (topic, partition, record_offset, origin)";

/// Leaves out a dead letter whose header names another topic, because it must not change that topic's events.
fn from_topic<'a>(letters: &'a [DeadLetter], topic: &str) -> Vec<&'a DeadLetter> {
    letters.iter().filter(|letter| letter.origin.topic == topic).collect()
}

/// The record that `letter` is a copy of.
fn original(letter: &DeadLetter) -> RawRecord<'_> {
    let headers = letter.original_headers();
    RawRecord {
        key: letter.received.nullable_key(),
        value: letter.received.nullable_value(),
        header_names: headers.iter().map(Header::raw_name).collect(),
        header_values: headers.iter().map(|header| header.value.as_deref()).collect(),
    }
}

fn stored_key(DeadLetter { received, .. }: &DeadLetter) -> Option<String> {
    received.nullable_key().map(|key| waiting::key_text(key, received.aggregate()))
}

/// Returns the ids of the waiting events of the original record, in any generation.
async fn find_rows(session: Session<'_>, letter: &DeadLetter) -> Result<Vec<i64>> {
    let Place { topic, partition, offset } = &letter.first_place;
    let digest = waiting::digest(&original(letter));
    let values: &Parameters<'_> =
        &[(topic, Type::TEXT), (partition, Type::INT4), (offset, Type::INT8), (&digest, Type::BYTEA)];
    session.query(FIND, values).await?.iter().map(|row| Ok(row.try_get("id")?)).collect()
}

async fn import(session: Session<'_>, letter: &DeadLetter) -> Result<i64> {
    let DeadLetter { first_place, origin, reason, at, .. } = letter;
    let written_at = timestamp::parse(at).unwrap_or(UNIX_EPOCH);
    let values: &Parameters<'_> =
        &[(&origin.topic, Type::TEXT), (&origin.partition, Type::INT4), (&written_at, Type::TIMESTAMPTZ)];
    let partition = &session.query(GENERATION, values).await?[0];
    let topic_id = partition.try_get::<_, Option<Uuid>>("topic_id")?.map(|id| id.as_u128());
    let predecessors = letter.received.predecessors_in(topic_id);

    let key = stored_key(letter);
    let event = NewEvent {
        first_place,
        origin_offset: origin.offset,
        generation: partition.try_get("generation")?,
        partition_count: predecessors.map_or(0, |header| header.partitions as i32),
        key: key.as_deref(),
        id: envelope(letter).filter(|_| !reason.ends_with(NO_ID_IN_REASON)).map(|event| event.event_id.0),
        record: original(letter),
    };
    Ok(waiting::insert(session, &event).await?.row)
}

async fn release(session: Session<'_>, letter: &DeadLetter) -> Result<()> {
    let Place { topic, partition, offset } = &letter.first_place;
    let key = stored_key(letter).map(String::into_bytes);
    let values: &Parameters<'_> =
        &[(topic, Type::TEXT), (partition, Type::INT4), (offset, Type::INT8), (&key, Type::BYTEA)];
    session.query(RELEASE, values).await?;
    Ok(())
}

/// Returns the positions in `topic` of the records that hold their keys, but are not waiting events.
pub(super) async fn holds_without_rows(session: Session<'_>, topic: &str) -> Result<BTreeSet<Position>> {
    positions(&session.query(HOLDS_WITHOUT_ROWS, &[(&topic, Type::TEXT)]).await?)
}

/// Schedules an immediate retry of each record's waiting event, or imports the record if it has none.
pub(super) async fn wake_or_import(session: Session<'_>, topic: &str, letters: &[DeadLetter]) -> Result<()> {
    let mut rows = Vec::new();
    for letter in from_topic(letters, topic) {
        let found = find_rows(session, letter).await?;
        if found.is_empty() {
            rows.push(import(session, letter).await?);
        }
        rows.extend(found);
    }

    waiting::wake(session, &rows).await?;
    session.query(FORGET_DEAD_LETTERS, &[(&rows, Type::INT8_ARRAY)]).await?;
    waiting::reconcile(session, &rows).await?;
    Ok(())
}

/// Deletes the waiting event and the hold of each record.
pub(super) async fn delete(session: Session<'_>, topic: &str, letters: &[DeadLetter]) -> Result<()> {
    let mut rows = Vec::new();
    for letter in from_topic(letters, topic) {
        let found = find_rows(session, letter).await?;
        if found.is_empty() {
            release(session, letter).await?;
        }
        rows.extend(found);
    }

    waiting::delete(session, &rows).await?;
    Ok(())
}

/// Marks `letters` as resolved.
pub(super) async fn record(
    session: Session<'_>,
    action: Action,
    letters: &[DeadLetter],
    decider: Decider<'_>,
) -> Result<()> {
    let topics: Vec<&str> = letters.iter().map(|letter| letter.received.topic.as_str()).collect();
    let partitions: Vec<i32> = letters.iter().map(|letter| letter.received.partition).collect();
    let offsets: Vec<i64> = letters.iter().map(|letter| letter.received.offset).collect();
    let origins: Vec<String> = letters.iter().map(|letter| letter.origin.to_string()).collect();

    let values: &Parameters<'_> = &[
        (&action.as_str(), Type::TEXT),
        (&decider.who, Type::TEXT),
        (&decider.why, Type::TEXT),
        (&topics, Type::TEXT_ARRAY),
        (&partitions, Type::INT4_ARRAY),
        (&offsets, Type::INT8_ARRAY),
        (&origins, Type::TEXT_ARRAY),
    ];
    session.client.query_typed(RECORD, values).await?;
    Ok(())
}
