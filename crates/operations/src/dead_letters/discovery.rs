//! Finds the consumers of an application, and the dead letter topics that belong to them.

use std::{collections::BTreeSet, time::Duration};

use events::topic;
use futures::future::join_all;
use messaging::{KafkaOptions, group::Group};

use super::Subscription;
use crate::{
    Database, Databases, Error, Pool, Result, consumers::names::consumer_names, error::Context, shop,
};

/// [`discover`] leaves a database after errors in this many schemas, because each error costs a new connection.
const MAX_DISCOVERY_ERRORS: usize = 5;
/// How long [`discover`] waits for one schema. The connect timeout is shorter, so that its clearer error is reported.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(6);

/// Restricts which subscriptions [`subscriptions`] returns.
#[derive(Default, Clone, Copy)]
pub struct Filter<'a> {
    /// If set, selects only this consumer.
    pub consumer: Option<&'a str>,
    /// If set, selects only this dead letter topic.
    pub topic: Option<&'a str>,
}

/// The names of all dead letter topics in Kafka.
pub async fn topics(kafka: &KafkaOptions) -> Result<Vec<String>> {
    let all = messaging::admin::topics(kafka, Duration::from_secs(10)).await?;
    Ok(all.into_keys().filter(|topic| topic.ends_with(".dlq")).collect())
}

/// The result of [`discover`].
#[derive(Default)]
pub struct Discovery {
    /// The subscriptions that have a dead letter topic.
    pub subscriptions: Vec<Subscription>,
    /// The database and name of each consumer that has an inbox. The shop's own three are left out.
    pub inboxes: Vec<(Database, String)>,
    /// The names that consumers had before a rename.
    pub former_names: BTreeSet<String>,
    /// Why databases could not be read. The other lists are complete only if this one is empty.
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
            let mut client = pool.take(database).await?;
            let step = format!("cannot read the inbox in {}", database.name);
            let known = consumer_names(&mut client).await.context(step)?;
            names.extend(known.active);
            self.former_names.extend(known.former);
            pool.give_back(database, client);
            // A consumer may have no rows until it applies an event. With only one database, its inbox must be here.
            names.extend(filter.consumer.filter(|_| databases.all().len() == 1).map(str::to_owned));
        }
        for consumer in names.iter().filter(|name| filter.consumer.is_none_or(|only| only == *name)) {
            if !is_built_in {
                self.inboxes.push((database.clone(), consumer.clone()));
            }
            for name in topics.iter().filter(|name| filter.topic.is_none_or(|only| only == *name)) {
                let Some(topic) = name.strip_suffix(&topic::dead_letter("", consumer)) else { continue };
                if !is_built_in || shop::CONSUMERS.contains(&(topic, consumer)) {
                    self.subscriptions.push(Subscription::new(database, topic, consumer));
                }
            }
        }
        Ok(())
    }

    /// Puts the shop's subscriptions in the order of `shop::CONSUMERS`.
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
        all.former_names.extend(found.former_names);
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
