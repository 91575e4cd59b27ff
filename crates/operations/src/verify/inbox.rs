//! Finds the events that a consumer group has passed, but that are not in its inbox, waiting or dead letters. A restore
//! of the consumer's database leaves such events, and so does a Kafka client that gives up on a record.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::SystemTime,
};

use events::{Place, header};
use futures::future::BoxFuture;
use inbox::{
    Parameters, Session,
    watches::{MissingEvent, Registration},
};
use messaging::{
    KafkaOptions, Offsets, Received, dead_letter::DeadLetter, group::Group, reader::RangeReader,
};
use tokio_postgres::{Client, types::Type};
use uuid::Uuid;

use crate::{
    Result,
    consumers::{access::is_receiver, changes::former_names},
    dead_letters::{
        Subscription,
        letter::{ID_HEADERS, SKIPPED_REASON},
    },
    ranges,
    timestamp::unix_ms,
};

const MAX_KEY_BYTES: usize = 255;
/// This many of each partition's newest dead letters are read first. They usually explain every recent record.
const RECENT_DEAD_LETTERS: i64 = 1000;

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

/// Which ids a consumer stores.
pub struct Matching {
    /// An event is applied if the inbox has the id from one of these headers.
    pub id_headers: Vec<String>,
    /// The event types that the consumer skips without storing their ids.
    pub ignored_types: Vec<String>,
}

impl Default for Matching {
    fn default() -> Self {
        Self {
            id_headers: ID_HEADERS.iter().map(|name| (*name).to_owned()).collect(),
            ignored_types: Vec::new(),
        }
    }
}

impl Matching {
    /// The ids of a watched consumer.
    pub fn of(registration: &Registration) -> Self {
        Self {
            id_headers: vec![registration.id_header.clone()],
            ignored_types: registration.ignored_types.clone(),
        }
    }

    pub(crate) fn ids<'a>(&'a self, record: &'a Received) -> impl Iterator<Item = Uuid> + 'a {
        self.id_headers.iter().filter_map(|id_header| inbox::id_in(id_header, |name| record.header(name)))
    }

    pub(crate) fn ignores(&self, record: &Received) -> bool {
        self.ignored_types.iter().any(|ignored| ignored == event_type(record))
    }
}

pub(crate) fn event_type(record: &Received) -> &str {
    record.header(header::EVENT_TYPE).or(record.header(header::CLOUDEVENTS_TYPE)).unwrap_or("unknown")
}

/// The result of [`compare_inbox`].
#[derive(Default)]
pub struct Comparison {
    /// The number of records whose events are in the inbox.
    pub applied: u64,
    /// The event types of those records.
    pub(crate) applied_types: BTreeSet<String>,
    /// The offset of the first of those records in each partition.
    pub(crate) first_applied: BTreeMap<i32, i64>,
    /// The number of records that are stored as a receiver's waiting events.
    pub waiting: u64,
    /// The number of records that were not checked.
    pub without_id: usize,
    /// How many of those have no dead letter, in each partition that has any.
    pub(crate) unexplained_without_id: BTreeMap<i32, usize>,
    /// The missing events, by their positions.
    pub missing: BTreeMap<Place, Missing>,
}

/// A record whose event is missing.
pub struct Missing {
    /// Identifies the event.
    pub event: MissingEvent,
    /// The event's type, or `unknown`.
    pub event_type: String,
    pub(crate) is_redriven: bool,
}

impl Comparison {
    /// Whether there were records, and none of them had an id.
    pub fn lacks_ids(&self) -> bool {
        self.without_id > 0 && self.applied == 0 && self.waiting == 0 && self.missing.is_empty()
    }

    /// Removes the missing events that precede the consumer's start in their partition, because a consumer may start at
    /// the end. `first_applied` has the earliest applied offsets that were ever seen, and `first_id` is the result of
    /// [`after_oldest_id`].
    pub(crate) fn forget_before_start(&mut self, first_applied: &BTreeMap<i32, i64>, first_id: &Offsets) {
        self.missing.retain(|Place { topic, partition, offset }, _| {
            *offset >= first_id.get(topic, *partition)
                || first_applied.get(partition).is_none_or(|first| first <= offset)
        });
    }

    fn add_applied(&mut self, record: &Received) {
        self.applied += 1;
        self.applied_types.insert(format!("{:.200}", event_type(record)));
        self.first_applied.entry(record.partition).or_insert(record.offset);
    }

    fn add_unapplied(&mut self, record: &Received, id: Option<Uuid>) {
        let Some(id) = id else {
            self.without_id += 1;
            *self.unexplained_without_id.entry(record.partition).or_default() += 1;
            return;
        };

        let key = record.key.iter().copied().take(MAX_KEY_BYTES).collect();
        let missing = Missing {
            event: MissingEvent { place: record.place(), id, outbox_id: record.outbox_id(), key },
            event_type: format!("{:.200}", event_type(record)),
            is_redriven: record.first_place() != record.place(),
        };
        self.missing.insert(record.place(), missing);
    }

    fn explain_without_id(&mut self, partition: i32) {
        self.unexplained_without_id.entry(partition).and_modify(|count| *count -= 1);
        self.unexplained_without_id.retain(|_, count| *count > 0);
    }

    fn is_explained(&self) -> bool {
        self.missing.is_empty() && self.unexplained_without_id.is_empty()
    }
}

/// Compares the records between two sets of offsets with the inbox. A record without an id is not checked.
pub fn compare_inbox<'a>(
    client: &'a Client,
    kafka: &'a KafkaOptions,
    subscription: &'a Subscription,
    matching: &'a Matching,
    from: &'a Offsets,
    to: &'a Offsets,
) -> BoxFuture<'a, Result<Comparison>> {
    Box::pin(async move {
        let session = Session::new(client, &subscription.consumer);
        let can_wait = is_receiver(session).await?;

        let mut found = Comparison::default();
        let mut reader = RangeReader::new(kafka, &subscription.topic, from, to);
        while let Some(records) = reader.next_batch().await? {
            let numbered = NumberedIds::of(&records, matching);
            // In the other order, an event that is applied between the two queries would seem to be missing.
            let waiting = if can_wait { numbered.query(session, WAITING).await? } else { BTreeSet::new() };
            let stored = numbered.in_inbox(session).await?;

            for (number, record) in (0..).zip(&records) {
                if stored.contains(&number) {
                    found.add_applied(record);
                } else if waiting.contains(&number) {
                    found.waiting += 1;
                } else if !matching.ignores(record) {
                    found.add_unapplied(record, matching.ids(record).next());
                }
            }
        }

        if !found.is_explained() {
            let mut names = vec![subscription.consumer.clone()];
            names.extend(former_names(session).await?);
            remove_dead_lettered(&mut found, kafka, subscription, &names, matching, from..to).await?;
        }
        Ok(found)
    })
}

/// Removes the records that the consumer itself has dead-lettered, under any of `names`.
/// A checker's dead letter explains nothing.
async fn remove_dead_lettered(
    found: &mut Comparison,
    kafka: &KafkaOptions,
    subscription: &Subscription,
    names: &[String],
    matching: &Matching,
    Range { start: from, end: to }: Range<&Offsets>,
) -> Result<()> {
    let mut parts = Vec::new();
    for name in names {
        let topic = events::topic::dead_letter(&subscription.topic, name);
        let Range { start: starts, end: ends } = match ranges::retained(kafka, &topic).await {
            Err(messaging::Error::NoTopic(_)) => continue,
            // The ACLs of a former name may have been removed.
            Err(messaging::Error::Configuration { .. }) if *name != subscription.consumer => continue,
            retained => retained?,
        };
        let recent = starts.zip(&ends, |start, end| start.max(end - RECENT_DEAD_LETTERS));
        parts.extend([(topic.clone(), recent.clone()..ends), (topic, starts..recent)]);
    }

    let was_compared = |Place { topic, partition, offset }: &Place| {
        *topic == subscription.topic
            && (from.get(topic, *partition)..to.get(topic, *partition)).contains(offset)
    };
    let mut without_id = BTreeSet::new();
    for (topic, part) in &parts {
        let mut reader = RangeReader::new(kafka, topic, &part.start, &part.end);
        while let Some(records) = reader.next_batch().await? {
            for DeadLetter { received, reason, origin, .. } in
                records.into_iter().filter_map(DeadLetter::read)
            {
                if reason.starts_with(SKIPPED_REASON) || !was_compared(&origin) {
                    continue;
                }
                let lacks_id = matching.ids(&received).next().is_none() && !matching.ignores(&received);
                if found.missing.remove(&origin).is_none() && lacks_id && without_id.insert(origin.clone()) {
                    found.explain_without_id(origin.partition);
                }
            }
        }
        if found.is_explained() {
            break;
        }
    }
    Ok(())
}

/// When the consumer stored the oldest id that the inbox still has.
pub(crate) async fn oldest_id_time(session: Session<'_>) -> Result<Option<SystemTime>> {
    let sql = "select min(processed_at) from processed_outbox_ids where consumer = $1";
    Ok(session.query(sql, &[]).await?[0].try_get(0)?)
}

/// The first offsets whose records are newer than the inbox's oldest id. Their ids cannot have been pruned.
pub(crate) async fn after_oldest_id(
    session: Session<'_>,
    group: &Group,
    topics: &[String],
) -> Result<Offsets> {
    let Some(oldest) = oldest_id_time(session).await? else { return Ok(group.ends(topics).await?) };
    Ok(group.at_time(topics, unix_ms(oldest)).await?)
}

/// Event ids to look up, each with the number of its record in a batch.
#[derive(Default)]
pub(crate) struct NumberedIds {
    numbers: Vec<i32>,
    outbox_ids: Vec<Option<i64>>,
    event_ids: Vec<Uuid>,
}

impl NumberedIds {
    fn of(records: &[Received], matching: &Matching) -> Self {
        let mut numbered = Self::default();
        for (number, record) in (0..).zip(records) {
            for id in matching.ids(record) {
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

        let values: &Parameters<'_> = &[
            (&self.numbers, Type::INT4_ARRAY),
            (&self.outbox_ids, Type::INT8_ARRAY),
            (&self.event_ids, Type::UUID_ARRAY),
        ];
        let found: Vec<i32> = session.query(sql, values).await?[0].try_get(0)?;
        Ok(found.into_iter().collect())
    }
}
