//! Reads from a consumer's database what became of given events.

use std::time::SystemTime;

use futures::future::try_join_all;
use inbox::{Parameters, Session};
use tokio_postgres::{Client, Row, types::Type};
use uuid::Uuid;

use super::{
    access::{can_read, can_read_receiver_tables},
    changes::former_names,
};
use crate::{
    Database, Pool, Result,
    actions::{Kind, Target},
    connection::begin_search,
    dead_letters::{Subscription, letter::SKIPPED_REASON},
    failures::Failure,
    timestamp,
};

/// Returns an event's rows in a consumer's inbox. An inbox row identifies its event in one of two ways: by both the
/// outbox id and the event id, or by an event id alone.
///
/// A discard also adds its event to the inbox. The event was `discarded` if a decision names one of its records, or has
/// exactly the time of the inbox row. Version 1.0.0 stored a slightly later time. The event therefore
/// `may_be_discarded` if a decision about its partition follows within five seconds, and matches no inbox row exactly.
const IN_INBOX: &str = "
    select exists (select from dead_letter_decisions
                    where topic = any ($4) and action = 'discard'
                      and (at = processed_at
                           -- An origin from before `dlq forget` is a position in another cluster.
                           or origin = any ($5)
                              and id > all (select id from dead_letter_decisions
                                             where topic = any ($4) and partition = -1)))
               as discarded,
           exists (select from dead_letter_decisions
                    where topic = any ($4) and action = 'discard'
                      and at between processed_at and processed_at + interval '5 seconds'
                      and not exists (select from processed_outbox_ids other
                                       where consumer = $3 and other.processed_at = at)
                      and (cardinality($5) = 0 or starts_with(origin, regexp_replace($5[1], '[0-9]+$', ''))))
               as may_be_discarded,
           processed_at, outbox_id = 0 and event_id = $2 as is_by_event_id
      from processed_outbox_ids
     where (outbox_id = $1 and event_id = $2 or outbox_id = 0 and source = '' and event_id in ($2, $6))
       and consumer = $3
     order by is_by_event_id desc";

const WAITING: &str = "
    select id, attempts, is_parked, failure is not null as has_failed,
           dead_letter_offset is not null as has_dead_letter,
           coalesce(last_error, 'queued behind the earlier events of its key') as reason
      from inbox_waiting where event_id = any ($2) and (consumer = $1) is true
     order by generation, partition_count, partition, record_offset limit 1";

/// A skip has exactly the time of the inbox row that it stored. Its audit entry can have a former name.
const SKIPPED: &str = "
    select format('%s: %s', by_whom, why) as reason
      from inbox_decisions join processed_outbox_ids p using (event_id)
     where (p.consumer, action, outbox_id, source, at) = ($1, 'skip', 0, '', processed_at) and event_id = any ($2)
     limit 1";

/// Lists the newest parked events if $1 is true, and otherwise the newest retrying ones.
const FAILED: &str = "
    select array(select event_id from inbox_waiting
                  where is_parked = $1 and failure is not null and event_id is not null order by id desc limit 10000)";

/// The values by which a consumer can know an event.
#[derive(Clone)]
pub struct EventIds {
    pub(crate) outbox_id: i64,
    pub(crate) event_id: Uuid,
    /// From the `id` header, in which a bridge passes the id from the application's own table.
    pub(crate) bridged_id: Option<Uuid>,
    /// The positions of the event's Kafka records, if they are known.
    pub(crate) records: Vec<String>,
}

impl EventIds {
    /// Whether `id` is one of the event's two UUIDs.
    pub fn contains(&self, id: Uuid) -> bool {
        self.event_id == id || self.bridged_id == Some(id)
    }
}

/// An event's state at one consumer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "docs/operations/console.md describes each state")]
pub enum EventState {
    #[default]
    Unknown,
    NotApplied,
    Queued,
    Retrying,
    Parked,
    DeadLettered,
    /// A watched consumer has passed the event without applying it.
    Missing,
    Applied,
    /// A discarded waiting event.
    Skipped,
    /// A discarded dead letter.
    Discarded,
    AppliedOrDiscarded,
    /// The consumer has applied another payload of the event's id.
    Duplicate,
    /// The consumer has applied either this payload or another one of the event's id.
    AppliedOnePayload,
}

impl EventState {
    /// The word that the console and the commands show.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NotApplied => "not applied",
            Self::Queued => "queued",
            Self::Retrying => "retrying",
            Self::Parked => "parked",
            Self::DeadLettered => "dead-lettered",
            Self::Missing => "skipped",
            Self::Applied => "applied",
            Self::Skipped | Self::Discarded => "discarded",
            Self::AppliedOrDiscarded => "applied or discarded",
            Self::Duplicate => "duplicate",
            Self::AppliedOnePayload => "applied one of the payloads",
        }
    }
}

/// What became of an event at one consumer.
#[derive(Default)]
pub struct ConsumerResult {
    /// The consumer's name.
    pub consumer: String,
    /// The event's state there.
    pub state: EventState,
    /// Why the event waits, failed or was discarded.
    pub reason: Option<String>,
    /// The failed attempts of an event that is not resolved.
    pub attempts: usize,
    /// The failure that an operator can redrive or discard.
    pub target: Option<Target>,
    pub(crate) has_dead_letter: bool,
    pub(crate) stored: Option<StoredId>,
}

/// An event's row in an inbox.
#[derive(Clone, Copy)]
pub(crate) struct StoredId {
    pub(crate) at: SystemTime,
    /// Whether the row also stands for the events of other outbox rows that have the same event id.
    pub(crate) is_by_event_id: bool,
}

impl ConsumerResult {
    /// The result at a consumer that has not been read.
    pub fn unknown(consumer: &str) -> Self {
        Self { consumer: consumer.to_owned(), ..Self::default() }
    }

    /// In the state `Applied`, when the handler's transaction began, in RFC 3339 and UTC.
    pub fn applied_at(&self) -> Option<String> {
        self.stored.filter(|_| self.state == EventState::Applied).map(|stored| timestamp::format(stored.at))
    }

    /// Completes the result of an event that only a dead letter topic has.
    pub fn set_dead_letter(&mut self, letter: &Failure) {
        let is_missing = letter.reason.starts_with(SKIPPED_REASON);
        self.state = if is_missing { EventState::Missing } else { EventState::DeadLettered };
        self.reason = Some(letter.reason.clone());
        self.attempts = letter.attempts;
        self.target = Some(letter.target.clone());
    }

    fn set_waiting(&mut self, row: &Row, database: &Database) -> Result<()> {
        self.reason = row.try_get("reason")?;
        self.attempts = row.try_get::<_, i32>("attempts")? as usize;
        self.has_dead_letter = row.try_get("has_dead_letter")?;
        self.state = EventState::Queued;

        if row.try_get("has_failed")? {
            self.state = if row.try_get("is_parked")? { EventState::Parked } else { EventState::Retrying };
            self.target = Some(Target::new(Kind::WaitingEvent, &database.name, row.try_get::<_, i64>("id")?));
        }
        Ok(())
    }
}

/// Returns one result for each of `events`. It does not read Kafka, so a Rust consumer's dead letter is not applied.
pub async fn consumer_results(
    pool: &mut Pool,
    subscription: &Subscription,
    events: &[EventIds],
) -> Result<Vec<ConsumerResult>> {
    let mut client = pool.take(&subscription.database).await?;
    let sees_waiting =
        can_read_receiver_tables(&client).await? && can_read(&client, "inbox_decisions").await?;
    let mut letter_topics = vec![subscription.dead_letter_topic()];
    for name in former_names(Session::new(&client, &subscription.consumer)).await? {
        letter_topics.push(events::topic::dead_letter(&subscription.topic, &name));
    }

    // The queries of all events share their round trips.
    let tx = begin_search(&mut client).await?;
    let reads = Vec::from_iter(
        events.iter().map(|event| read(tx.client(), subscription, &letter_topics, event, sees_waiting)),
    );
    let results = try_join_all(reads).await?;
    tx.commit().await?;

    pool.give_back(&subscription.database, client);
    Ok(results)
}

async fn read(
    client: &Client,
    subscription: &Subscription,
    letter_topics: &[String],
    event: &EventIds,
    sees_waiting: bool,
) -> Result<ConsumerResult> {
    let session = Session::new(client, &subscription.consumer);
    let ids = [Some(event.event_id), event.bridged_id];
    let mut waiting = None;
    let mut skipped = None;
    if sees_waiting {
        waiting = session.query(WAITING, &[(&ids.as_slice(), Type::UUID_ARRAY)]).await?.pop();
        skipped = session.query(SKIPPED, &[(&ids.as_slice(), Type::UUID_ARRAY)]).await?.pop();
    }
    let values: &Parameters<'_> = &[
        (&event.outbox_id, Type::INT8),
        (&event.event_id, Type::UUID),
        (&subscription.consumer, Type::TEXT),
        (&letter_topics, Type::TEXT_ARRAY),
        (&event.records, Type::TEXT_ARRAY),
        (&event.bridged_id, Type::UUID),
    ];
    let stored = client.query_typed(IN_INBOX, values).await?;

    let mut result = ConsumerResult::unknown(&subscription.consumer);
    if let Some(row) = stored.first() {
        result.stored = Some(StoredId {
            at: row.try_get("processed_at")?,
            is_by_event_id: row.try_get("is_by_event_id")?,
        });
    }
    match (skipped, stored.first(), waiting) {
        (Some(row), ..) => {
            result.state = EventState::Skipped;
            result.reason = row.try_get("reason")?;
        }
        (_, Some(row), _) if row.try_get("discarded")? => result.state = EventState::Discarded,
        (_, Some(row), _) if row.try_get("may_be_discarded")? => {
            result.state = EventState::AppliedOrDiscarded
        }
        (_, Some(_), _) => result.state = EventState::Applied,
        (.., Some(row)) => result.set_waiting(&row, &subscription.database)?,
        (None, None, None) => result.state = EventState::NotApplied,
    }
    Ok(result)
}

/// Returns the ids of the events that are parked, or else retrying, at the receivers of `database`.
pub async fn failed_event_ids(pool: &mut Pool, database: &Database, are_parked: bool) -> Result<Vec<Uuid>> {
    let mut client = pool.take(database).await?;
    let mut ids = Vec::new();

    if can_read_receiver_tables(&client).await? {
        let tx = begin_search(&mut client).await?;
        ids = tx.client().query_typed_one(FAILED, &[(&are_parked, Type::BOOL)]).await?.try_get(0)?;
        tx.commit().await?;
    }

    pool.give_back(database, client);
    Ok(ids)
}
