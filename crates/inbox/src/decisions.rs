//! Lets an operator query dead letters, and redrive or discard them. Each decision is recorded with its author and
//! reason.

use database::Decider;
use events::{Envelope, Place};
use tokio_postgres::{Client, Row};

use crate::{Error, holds::SHIFT};

/// An operator's decision about a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The record was published to its original topic again, so that the consumer retries it.
    Redrive,
    /// The record will never be applied, and no longer blocks its aggregate.
    Discard,
}

impl Action {
    /// The value in the `action` column of `dead_letter_decisions`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Redrive => "redrive",
            Self::Discard => "discard",
        }
    }
}

/// Identifies a dead letter by its positions in Kafka and by its event.
#[derive(Debug, Clone, Copy)]
pub struct DeadLetter<'a> {
    /// The position of the copy in the dead-letter topic.
    pub place: &'a Place,
    /// The position from which the consumer read the failed record.
    pub origin: &'a Place,
    /// The position at which the record was first published. It differs from `origin` if the record was redriven.
    pub first_place: &'a Place,
    /// The event's envelope, if the record's headers can be parsed.
    pub event: Option<&'a Envelope>,
}

/// Records that an operator redrove or discarded a dead letter of `consumer`.
///
/// Record a redrive only after Kafka has acknowledged the republished record. If the process crashes between the ack
/// and this call, the redrive is repeated later and the inbox filters out the duplicate.
///
/// A discarded dead letter no longer blocks its aggregate. Its event is also recorded as processed, so that `consumer`
/// skips it if it is delivered again. Such a redelivery happens when an operator redrives another consumer's dead
/// letter for the same event.
pub async fn record_decision(
    client: &mut Client,
    consumer: &str,
    action: Action,
    dead_letter: DeadLetter<'_>,
    decider: Decider<'_>,
) -> Result<(), Error> {
    let source = dead_letter.event.map_or("", |event| &event.source).as_bytes();
    let aggregate = dead_letter.event.map_or("", |event| &event.aggregate_id).as_bytes();

    let tx = database::session::begin(client).await?;
    if action == Action::Discard {
        let Place { topic, partition, offset } = dead_letter.first_place;
        let outbox_id = dead_letter.event.map(|event| event.outbox_id.0).filter(|id| *id != 0);
        let sql = include_str!("../sql/discard_waits.sql");
        tx.execute(sql, &[&consumer, topic, partition, offset, &outbox_id, &aggregate, &SHIFT]).await?;
        if let Some(event) = dead_letter.event {
            let discard = include_str!("../sql/discard.sql");
            tx.execute(discard, &[&event.outbox_id.0, &source, &event.event_id.0, &consumer]).await?;
        }
    }
    // `now()` equals the `processed_at` of a discarded event's inbox row. `outbox find` matches the rows by that time.
    let sql = "insert into dead_letter_decisions
                   (at, action, topic, partition, record_offset, origin, by_whom, why)
               values (now(), $1, $2, $3, $4, $5, $6, $7)";
    let Place { topic, partition, offset } = dead_letter.place;
    let origin = dead_letter.origin.to_string();
    tx.execute(sql, &[&action.as_str(), topic, partition, offset, &origin, &decider.who, &decider.why])
        .await?;
    Ok(tx.commit().await?)
}

/// Returns each aggregate that is blocked for `consumer` in the event topic `topic`, with its number of dead letters.
/// That number includes the records that were dead-lettered only because an earlier dead letter blocked them.
pub async fn blocked_aggregates(
    client: &Client,
    consumer: &str,
    topic: &str,
) -> Result<Vec<(String, i64)>, Error> {
    let sql = "select aggregate_id, count(*) as dead_letters from dead_letter_waits
                where consumer = $1 and topic = $2
                group by aggregate_id order by aggregate_id";
    let rows = client.query(sql, &[&consumer, &topic]).await?;
    rows.iter().map(|row| Ok((row.try_get("aggregate_id")?, row.try_get("dead_letters")?))).collect()
}

/// Finds the dead-lettered records that block one aggregate of `topic`. Returns the position at which each record was
/// first published.
pub async fn blocking_positions(
    client: &Client,
    consumer: &str,
    topic: &str,
    aggregate_id: &str,
) -> Result<Vec<Place>, Error> {
    let sql = "select partition, record_offset from dead_letter_waits
                where consumer = $1 and topic = $2 and aggregate_id = inbox_text($3)
                order by partition, record_offset";
    let rows = client.query(sql, &[&consumer, &topic, &aggregate_id.as_bytes()]).await?;
    let position = |row: &Row| {
        let (partition, offset) = (row.try_get("partition")?, row.try_get("record_offset")?);
        Ok(Place { topic: topic.to_owned(), partition, offset })
    };
    rows.iter().map(position).collect()
}

/// Stops the record at `first_place` from blocking its aggregate, and records the decision. Use it when Kafka's
/// retention has deleted the record from the dead-letter topic. The event does not count as processed, so it is still
/// applied if it is republished.
pub async fn release(
    client: &Client,
    consumer: &str,
    first_place: &Place,
    decider: Decider<'_>,
) -> Result<(), Error> {
    let sql = "
        with released as (
            delete from dead_letter_waits where consumer = $1 and topic = $2 and partition = $3 and record_offset = $4
            returning topic, partition, record_offset)
        insert into dead_letter_decisions (action, topic, partition, record_offset, origin, by_whom, why)
        select 'release', topic, partition, record_offset, $5, $6, $7 from released";
    let Place { topic, partition, offset } = first_place;
    let origin = first_place.to_string();
    client.execute(sql, &[&consumer, topic, partition, offset, &origin, &decider.who, &decider.why]).await?;
    Ok(())
}
