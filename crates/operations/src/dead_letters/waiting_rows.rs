//! Applies decisions about a receiver's dead letters to its waiting events. Call the changes in a transaction.
//!
//! A dead letter of a 1.2.0 receiver has no waiting event. To **import** it is to store it as one.

use std::{
    collections::BTreeSet,
    time::{SystemTime, UNIX_EPOCH},
};

use database::Decider;
use inbox::{
    Session,
    decisions::Action,
    reasons::NO_ID_IN_REASON,
    waiting::{self, NewEvent, RawRecord},
};
use messaging::{Header, dead_letter::DeadLetter};
use tokio_postgres::types::Type;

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
    select coalesce(max(generation), 'epoch') as generation from inbox_offsets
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

/// The record that a dead letter is a copy of.
struct Original<'a> {
    letter: &'a DeadLetter,
}

impl Original<'_> {
    /// Leaves out a dead letter whose header names another topic, because it must not change that topic's events.
    fn of<'a>(letters: &'a [DeadLetter], topic: &str) -> Vec<Original<'a>> {
        letters
            .iter()
            .filter(|letter| letter.origin.topic == topic)
            .map(|letter| Original { letter })
            .collect()
    }

    fn raw(&self) -> RawRecord<'_> {
        let headers = self.letter.original_headers();
        RawRecord {
            key: self.letter.received.nullable_key(),
            value: self.letter.received.nullable_value(),
            header_names: headers.iter().map(Header::raw_name).collect(),
            header_values: headers.iter().map(|header| header.value.as_deref()).collect(),
        }
    }

    fn key(&self) -> Option<String> {
        let record = &self.letter.received;
        record.nullable_key().map(|key| waiting::key_text(key, record.aggregate()))
    }

    /// Returns the ids of this record's waiting events, in any generation.
    async fn rows(&self, session: Session<'_>) -> Result<Vec<i64>> {
        let place = &self.letter.first_place;
        let digest = waiting::digest(&self.raw());
        let rows = session
            .query(
                FIND,
                &[
                    (&place.topic, Type::TEXT),
                    (&place.partition, Type::INT4),
                    (&place.offset, Type::INT8),
                    (&digest, Type::BYTEA),
                ],
            )
            .await?;
        rows.iter().map(|row| Ok(row.try_get("id")?)).collect()
    }

    async fn import(&self, session: Session<'_>) -> Result<i64> {
        let DeadLetter { first_place, origin, reason, at, .. } = self.letter;
        let written_at = timestamp::parse(at).unwrap_or(UNIX_EPOCH);
        let rows = session
            .query(
                GENERATION,
                &[
                    (&origin.topic, Type::TEXT),
                    (&origin.partition, Type::INT4),
                    (&written_at, Type::TIMESTAMPTZ),
                ],
            )
            .await?;
        let generation: SystemTime = rows[0].try_get("generation")?;

        let key = self.key();
        let id = envelope(self.letter)
            .filter(|_| !reason.ends_with(NO_ID_IN_REASON))
            .map(|event| event.event_id.0);
        let event = NewEvent {
            first_place,
            origin_offset: origin.offset,
            generation,
            key: key.as_deref(),
            id,
            record: self.raw(),
        };
        Ok(waiting::insert(session, &event).await?.row)
    }

    async fn release(&self, session: Session<'_>) -> Result<()> {
        let place = &self.letter.first_place;
        let key = self.key().map(String::into_bytes);
        session
            .query(
                RELEASE,
                &[
                    (&place.topic, Type::TEXT),
                    (&place.partition, Type::INT4),
                    (&place.offset, Type::INT8),
                    (&key, Type::BYTEA),
                ],
            )
            .await?;
        Ok(())
    }
}

/// Returns the positions in `topic` of the records that hold their keys, but are not waiting events.
pub(super) async fn holds_without_rows(session: Session<'_>, topic: &str) -> Result<BTreeSet<Position>> {
    positions(&session.query(HOLDS_WITHOUT_ROWS, &[(&topic, Type::TEXT)]).await?)
}

/// Schedules an immediate retry of each record's waiting event, or imports the record if it has none.
pub(super) async fn wake_or_import(session: Session<'_>, topic: &str, letters: &[DeadLetter]) -> Result<()> {
    let mut rows = Vec::new();
    for original in Original::of(letters, topic) {
        let found = original.rows(session).await?;
        if found.is_empty() {
            rows.push(original.import(session).await?);
        }
        rows.extend(found);
    }

    waiting::wake(session, &rows).await?;
    session.query(FORGET_DEAD_LETTERS, &[(&rows, Type::INT8_ARRAY)]).await?;
    Ok(waiting::reconcile(session, &rows).await?)
}

/// Deletes the waiting event and the hold of each record.
pub(super) async fn delete(session: Session<'_>, topic: &str, letters: &[DeadLetter]) -> Result<()> {
    let mut rows = Vec::new();
    for original in Original::of(letters, topic) {
        let found = original.rows(session).await?;
        if found.is_empty() {
            original.release(session).await?;
        }
        rows.extend(found);
    }

    Ok(waiting::delete(session, &rows).await?)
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

    session
        .client
        .query_typed(
            RECORD,
            &[
                (&action.as_str(), Type::TEXT),
                (&decider.who, Type::TEXT),
                (&decider.why, Type::TEXT),
                (&topics, Type::TEXT_ARRAY),
                (&partitions, Type::INT4_ARRAY),
                (&offsets, Type::INT8_ARRAY),
                (&origins, Type::TEXT_ARRAY),
            ],
        )
        .await?;
    Ok(())
}
