//! Finds the events that a consumer group has passed, but that are not in its inbox, waiting or dead letters. A restore
//! of the consumer's database leaves such events.

use std::collections::{BTreeMap, BTreeSet};

use events::{Envelope, Place, header};
use inbox::internal::Session;
use messaging::{DeadLetter, KafkaOptions, Offsets, RangeReader, Received};
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use crate::{
    Error, Result,
    consumers::is_receiver,
    dead_letters::{Subscription, index::whole_topic},
};

/// A consumer may store an event under any of its ids, and with or without its outbox id.
const STORED: &str = "
    select array(select number from unnest($2, $3, $4) as id (number, outbox_id, event_id)
                  where exists (select from processed_outbox_ids
                                 where (outbox_id, source, event_id, consumer) = (0, '', id.event_id, $1) offset 0)
                     or exists (select from processed_outbox_ids
                                 where (outbox_id, event_id, consumer) = (nullif(id.outbox_id, 0), id.event_id, $1)
                                offset 0))";

const WAITING: &str = "
    select array(select number from unnest($2, $3, $4) as id (number, outbox_id, event_id)
                  where exists (select from inbox_waiting w
                                 where w.event_id = id.event_id and (w.consumer = $1) is true offset 0))";

/// The headers in which producers usually put an event's id.
pub const ID_HEADERS: &[&str] = &[header::EVENT_ID, header::CLOUDEVENTS_ID, header::ID];

/// The result of [`compare_inbox`].
#[derive(Default)]
pub struct Comparison {
    /// The number of records whose events are in the inbox.
    pub applied: u64,
    /// The event types of those records.
    pub applied_types: BTreeSet<String>,
    /// The number of records that are stored as a receiver's waiting events.
    pub waiting: u64,
    /// The number of records that were not checked.
    pub without_id: usize,
    /// The type of each missing event, by its position.
    pub missing: BTreeMap<Place, String>,
}

impl Comparison {
    /// Whether there were records, and none of them had an id.
    pub fn lacks_ids(&self) -> bool {
        self.without_id > 0 && self.applied == 0 && self.waiting == 0 && self.missing.is_empty()
    }
}

/// Compares the records between two sets of offsets with the inbox. A record without an id is not checked.
pub async fn compare_inbox(
    client: &Client,
    kafka: &KafkaOptions,
    subscription: &Subscription,
    id_headers: &[&'static str],
    from: &Offsets,
    to: &Offsets,
) -> Result<Comparison> {
    let session = Session::new(client, &subscription.consumer);
    let can_wait = is_receiver(session).await?;

    let mut found = Comparison::default();
    let mut reader = RangeReader::new(kafka, &subscription.topic, from, to);
    while let Some(mut records) = reader.next_batch().await? {
        found.without_id += records.extract_if(.., |record| ids(record, id_headers).next().is_none()).count();
        let numbered = NumberedIds::of(&records, id_headers);
        // In the other order, an event that is applied between the two queries would seem to be missing.
        let waiting = if can_wait { numbered.query(session, WAITING).await? } else { BTreeSet::new() };
        let stored = numbered.in_inbox(session).await?;

        for (number, record) in (0..).zip(&records) {
            let event_type = record.header(header::EVENT_TYPE).or(record.header(header::CLOUDEVENTS_TYPE));
            let event_type = format!("{:.200}", event_type.unwrap_or("unknown"));
            if stored.contains(&number) {
                found.applied += 1;
                found.applied_types.insert(event_type);
            } else if waiting.contains(&number) {
                found.waiting += 1;
            } else {
                found.missing.insert(record.place(), event_type);
            }
        }
    }
    if found.missing.is_empty() {
        return Ok(found);
    }
    let mut dead_letters = match whole_topic(kafka, &subscription.dead_letter_topic()).await {
        Err(Error::Kafka(messaging::Error::NoTopic(_))) => return Ok(found),
        reader => reader?,
    };
    while let Some(records) = dead_letters.next_batch().await? {
        for letter in records.into_iter().filter_map(DeadLetter::read) {
            found.missing.remove(&letter.origin);
        }
    }
    Ok(found)
}

/// Returns an envelope for each of `id_headers` that the record has.
pub(crate) fn envelopes(record: &Received, id_headers: &[&'static str]) -> impl Iterator<Item = Envelope> {
    id_headers
        .iter()
        .filter_map(|name| inbox::envelope_by_event_id(name, |name| record.header(name), None).ok())
}

fn ids(record: &Received, id_headers: &[&'static str]) -> impl Iterator<Item = Uuid> {
    envelopes(record, id_headers).map(|event| event.event_id.0)
}

/// Event ids to look up, each with the number of its record in a batch.
#[derive(Default)]
pub(crate) struct NumberedIds {
    numbers: Vec<i32>,
    outbox_ids: Vec<Option<i64>>,
    event_ids: Vec<Uuid>,
}

impl NumberedIds {
    fn of(records: &[Received], id_headers: &[&'static str]) -> Self {
        let mut numbered = Self::default();
        for (number, record) in (0..).zip(records) {
            for id in ids(record, id_headers) {
                numbered.push(number, record.outbox_id(), id);
            }
        }
        numbered
    }

    pub(crate) fn push(&mut self, number: i32, outbox_id: Option<i64>, event_id: Uuid) {
        self.numbers.push(number);
        self.outbox_ids.push(outbox_id);
        self.event_ids.push(event_id);
    }

    /// Returns the numbers of the records whose events are in the inbox.
    pub(crate) async fn in_inbox(&self, session: Session<'_>) -> Result<BTreeSet<i32>> {
        self.query(session, STORED).await
    }

    async fn query(&self, session: Session<'_>, sql: &'static str) -> Result<BTreeSet<i32>> {
        if self.numbers.is_empty() {
            return Ok(BTreeSet::new());
        }

        let rows = session
            .query(
                sql,
                &[
                    (&self.numbers, Type::INT4_ARRAY),
                    (&self.outbox_ids, Type::INT8_ARRAY),
                    (&self.event_ids, Type::UUID_ARRAY),
                ],
            )
            .await?;
        let found: Vec<i32> = rows[0].try_get(0)?;
        Ok(found.into_iter().collect())
    }
}
