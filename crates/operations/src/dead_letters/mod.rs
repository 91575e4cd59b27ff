//! Lists, redrives and discards the records that consumers could not apply.

mod expiry;
pub(crate) mod index;
pub(crate) mod ownership;
mod queue;
mod renewal;
mod waiting_rows;

use std::{collections::BTreeSet, time::Duration};

use events::{Envelope, Place, header, topic};
use futures::future::join_all;
use inbox::internal::{ID_IN_REASON, NO_ID_IN_REASON};
use messaging::{DeadLetter, Group, KafkaOptions};
use tokio_postgres::Client;

use crate::{
    Database, Databases, Error, Pool, Result,
    connection::begin_search,
    consumers::{can_read, has_receiver_tables},
    error::Context,
    shop,
    verify::inbox::{ID_HEADERS, envelopes},
};

pub use expiry::ExpiredLetters;
pub use inbox::is_blocked_reason;
pub use queue::Queue;
pub use renewal::Renewer;

/// The timeout for reading a whole dead letter topic.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of dead letters to pass to one [`Queue::redrive`]. If the process crashes during that call, the
/// next redrive may send all of them again.
pub const REDRIVE_BATCH: usize = 500;
/// [`discover`] leaves a database after errors in this many schemas, because each error costs a new connection.
const MAX_DISCOVERY_ERRORS: usize = 5;
/// How long [`discover`] waits for one schema. The connect timeout is shorter, so that its clearer error is reported.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(6);

/// Lists the names of the consumers that use a database's inbox. The recursive query reads one index entry per consumer
/// instead of scanning the table.
const CONSUMERS: &str = "
    with recursive known (consumer) as (
        select min(consumer) from processed_outbox_ids
         union all
        select (select min(p.consumer) from processed_outbox_ids p where p.consumer > known.consumer)
          from known where consumer is not null)
    select array(select consumer from known where consumer is not null union select consumer from dead_letter_waits)";

/// Lists the consumers that have applied no event since they were retired. A discard stores an id too.
const RETIRED: &str = "
    select array(
        select consumer
          from (select consumer, max(at) as at from inbox_decisions where action = 'retire' group by consumer) retired
         where (select true from processed_outbox_ids p
                 where p.consumer = retired.consumer and p.processed_at > retired.at
                   and p.processed_at not in (select at from dead_letter_decisions where action = 'discard')
                 order by p.processed_at desc limit 1) is null)";

/// Restricts which subscriptions [`subscriptions`] returns.
#[derive(Default, Clone, Copy)]
pub struct Filter<'a> {
    /// If set, selects only this consumer.
    pub consumer: Option<&'a str>,
    /// If set, selects only this dead letter topic.
    pub topic: Option<&'a str>,
}

/// A consumer, and one topic that it reads.
#[derive(Clone)]
pub struct Subscription {
    /// The database that holds the consumer's inbox.
    pub database: Database,
    /// The event topic.
    pub topic: String,
    /// The consumer's name in the inbox.
    pub consumer: String,
}

impl Subscription {
    /// The name of this subscription's dead letter topic.
    pub fn dead_letter_topic(&self) -> String {
        topic::dead_letter(&self.topic, &self.consumer)
    }
}

/// The names of all dead letter topics in Kafka.
pub async fn topics(kafka: &KafkaOptions) -> Result<Vec<String>> {
    let all = messaging::admin::topics(kafka, Duration::from_secs(10)).await?;
    Ok(all.into_keys().filter(|topic| topic.ends_with(".dlq")).collect())
}

/// The result of [`discover`].
#[derive(Default)]
#[non_exhaustive]
pub struct Discovery {
    /// The subscriptions that have a dead letter topic.
    pub subscriptions: Vec<Subscription>,
    /// The database and name of each consumer that has an inbox. The shop's own three are left out.
    pub inboxes: Vec<(Database, String)>,
    /// Why databases could not be read. The other two lists are complete only if this one is empty.
    pub errors: Vec<Error>,
    /// The first database that could not be read.
    pub unread: Option<Database>,
}

impl Discovery {
    /// Adds the consumers and subscriptions of `database`, which is one of `databases`.
    async fn add(
        &mut self,
        pool: &mut Pool,
        databases: &Databases,
        database: &Database,
        topics: &[String],
        filter: Filter<'_>,
    ) -> Result<()> {
        let is_built_in = databases.is_built_in(database);
        let mut names = BTreeSet::from_iter(databases.service_of(database));
        if !is_built_in {
            names.extend(consumers(pool, database, filter, databases.all().len() == 1).await?);
        }
        for consumer in names.iter().filter(|name| filter.consumer.is_none_or(|only| only == *name)) {
            if !is_built_in {
                self.inboxes.push((database.clone(), consumer.clone()));
            }
            for name in topics.iter().filter(|name| filter.topic.is_none_or(|only| only == *name)) {
                let Some(topic) = name.strip_suffix(&topic::dead_letter("", consumer)) else { continue };
                if !is_built_in || shop::CONSUMERS.contains(&(topic, consumer)) {
                    self.subscriptions.push(Subscription {
                        database: database.clone(),
                        topic: topic.to_owned(),
                        consumer: consumer.clone(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Puts the shop's subscriptions in the order of `shop::CONSUMERS`. Earlier releases printed them in that order.
    fn sorted(mut self) -> Self {
        self.subscriptions.sort_by_key(|one| {
            shop::CONSUMERS.iter().position(|known| *known == (&one.topic, &one.consumer))
        });
        self
    }
}

/// Returns the subscriptions that the dead letter [`topics`] belong to. Includes only topics that match `filter` and
/// are named `<topic>.<consumer>.dlq` for a consumer in `databases`.
pub async fn subscriptions(
    databases: &Databases,
    topics: &[String],
    filter: Filter<'_>,
) -> Result<Vec<Subscription>> {
    let (mut found, mut pool) = (Discovery::default(), Pool::default());
    for database in databases.all() {
        found.add(&mut pool, databases, database, topics, filter).await?;
    }
    Ok(found.sorted().subscriptions)
}

/// Finds all consumers in `databases`, and their [`subscriptions`]. It searches the databases concurrently.
/// If a database fails or does not answer, the result still has the consumers of the other databases.
pub async fn discover(databases: &Databases, topics: &[String]) -> Discovery {
    let groups = databases.all().chunk_by(Pool::shares_connection);
    let mut all = Discovery::default();
    for found in join_all(groups.map(|schemas| discover_in(schemas, databases, topics))).await {
        all.subscriptions.extend(found.subscriptions);
        all.inboxes.extend(found.inboxes);
        all.errors.extend(found.errors);
        all.unread = all.unread.or(found.unread);
    }
    all.sorted()
}

/// Searches the `schemas` of one database in turn. It stops after a timeout, or after [`MAX_DISCOVERY_ERRORS`] errors.
async fn discover_in(schemas: &[Database], databases: &Databases, topics: &[String]) -> Discovery {
    let (mut found, mut pool, mut timed_out) = (Discovery::default(), Pool::default(), false);
    for (index, schema) in schemas.iter().enumerate() {
        if timed_out || found.errors.len() == MAX_DISCOVERY_ERRORS {
            let message =
                format!("{} more schema(s) of that database were not searched", schemas.len() - index);
            found.errors.push(Error::Unfinished(message));
            break;
        }
        let add = found.add(&mut pool, databases, schema, topics, Filter::default());
        let added = tokio::time::timeout(DISCOVERY_TIMEOUT, add).await.unwrap_or_else(|_| {
            timed_out = true;
            Err(Error::Unfinished(format!("{} gave no answer within {DISCOVERY_TIMEOUT:?}", schema.name)))
        });
        found.unread = found.unread.or_else(|| added.is_err().then(|| schema.clone()));
        found.errors.extend(added.err());
        // After a failed connection, the pool returns the same error for the following schemas.
        found.errors.dedup_by_key(|error| telemetry::chain(error));
    }
    found
}

/// Returns the subset of `topics` in which the Kafka consumer group `name` has committed an offset.
pub async fn consumed_topics(kafka: &KafkaOptions, name: &str, topics: &[String]) -> Result<Vec<String>> {
    let committed = Group::new(kafka, name)?.committed(topics).await?.offsets;
    let consumed = committed.iter().filter(|(_, _, offset)| *offset > 0).map(|(topic, ..)| topic.to_owned());
    Ok(consumed.collect::<BTreeSet<_>>().into_iter().collect())
}

/// Lists the consumers in a database's inbox. A consumer that has not applied any event yet may have no rows there, so
/// the query misses it. If this is the only database (`is_only`), every consumer must have its inbox here. In that
/// case, the consumer from `filter` is added to the list even if it has no rows.
async fn consumers(
    pool: &mut Pool,
    database: &Database,
    filter: Filter<'_>,
    is_only: bool,
) -> Result<Vec<String>> {
    let mut client = pool.take(database).await?;
    let names =
        consumer_names(&mut client).await.context(format!("cannot read the inbox in {}", database.name))?;
    pool.give_back(database, client);
    let mut known = Vec::from_iter(names.active);
    let unlisted = filter.consumer.map(str::to_owned).filter(|named| is_only && !known.contains(named));
    known.extend(unlisted);
    Ok(known)
}

/// The consumers that an inbox knows.
#[derive(Default)]
pub(crate) struct ConsumerNames {
    pub(crate) active: BTreeSet<String>,
    retired: BTreeSet<String>,
}

/// Returns no names if the database has no inbox.
pub(crate) async fn consumer_names(client: &mut Client) -> Result<ConsumerNames> {
    let tables = "
        select to_regclass('processed_outbox_ids') is not null
               and to_regclass('dead_letter_waits') is not null as has_inbox,
               has_table_privilege(to_regclass('inbox_offsets'), 'select') is true as has_offsets";
    let tables = client.query_typed_one(tables, &[]).await?;
    if !tables.try_get::<_, bool>("has_inbox")? {
        return Ok(ConsumerNames::default());
    }

    let tx = begin_search(client).await?;
    let mut retired = BTreeSet::new();
    if can_read(tx.client(), "inbox_decisions").await?
        && can_read(tx.client(), "dead_letter_decisions").await?
    {
        retired = query_names(tx.client(), RETIRED).await?;
    }
    let mut active = query_names(tx.client(), CONSUMERS).await?;
    active.retain(|name| !retired.contains(name));

    // A consumer that has failed on every event so far is known only by its stored offsets or its registration.
    if tables.try_get("has_offsets")? {
        active.extend(
            query_names(tx.client(), "select array(select distinct consumer from inbox_offsets)").await?,
        );
    }
    if has_receiver_tables(tx.client()).await? {
        active.extend(query_names(tx.client(), "select array(select consumer from inbox_consumers)").await?);
    }
    if can_read(tx.client(), "inbox_watches").await? {
        active.extend(query_names(tx.client(), "select array(select consumer from inbox_watches)").await?);
    }

    tx.commit().await?;
    Ok(ConsumerNames { active, retired })
}

async fn query_names(client: &Client, sql: &str) -> Result<BTreeSet<String>> {
    let names: Vec<String> = client.query_typed_one(sql, &[]).await?.try_get(0)?;
    Ok(names.into_iter().collect())
}

/// Returns the consumer to which the dead letter topic `topic` belongs, if one of its first records proves that. The
/// name alone is ambiguous, because the names of topics and of consumers can contain dots.
pub async fn owner(kafka: &KafkaOptions, topic: &str) -> Result<Option<String>> {
    let records = index::whole_topic(kafka, topic).await?.next_batch().await?.unwrap_or_default();
    let mut letters = records.into_iter().filter_map(DeadLetter::read);
    Ok(letters.find(DeadLetter::names_its_topic).map(|letter| letter.consumer))
}

/// Returns the envelope (the identifying metadata) of a dead letter's event. If Brew did not publish the event, the
/// event id is read from the `event-id` header, the CloudEvents id header or Debezium's `id` header.
pub(crate) fn envelope(DeadLetter { received, reason, .. }: &DeadLetter) -> Option<Envelope> {
    let foreign = || envelopes(received, ID_HEADERS).next().filter(|_| !reason.ends_with(NO_ID_IN_REASON));
    // A reason can quote the payload, so its id counts only if a header confirms it.
    let named = reason.rsplit_once(ID_IN_REASON).and_then(|(_, id)| {
        let candidates = received.headers.iter().filter_map(|(id_header, _)| {
            // `envelope_by_event_id` takes only a static header name, so each value is passed under the name `id`.
            let value = |name: &str| received.header(id_header).filter(|_| name == header::ID);
            inbox::envelope_by_event_id(header::ID, value, None).ok()
        });
        candidates
            .chain(envelopes(received, &[header::CLOUDEVENTS_ID]))
            .find(|candidate| candidate.event_id.0.to_string() == id)
    });
    named.or_else(|| Envelope::from_headers(received.header_pairs()).ok()).or_else(foreign)
}

/// Formats a position as `partition:offset`, the form that the commands accept.
pub fn position(place: &Place) -> String {
    format!("{}:{}", place.partition, place.offset)
}
