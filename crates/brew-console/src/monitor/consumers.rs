//! Reads each consumer's lag and dead letters from Kafka. Also reads the numbers of applied and skipped events from the
//! consumer's metrics endpoint, and its waiting events, pause and gaps from its inbox.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use messaging::admin;
use operations::{
    Database, Databases, Pool,
    dead_letters::{Discovery, Subscription, consumed_topics, discover, topics},
    internal::consumer_statuses,
};
use url::Url;

use super::{
    FailureList, Outbox, dead_letters,
    group::{Consumer, Watched},
    newcomers::{self, Newcomer},
    scrape::{events, scrape},
};
use crate::{
    options::Options,
    problem::{PANEL_TIMEOUT, Problem, Result, panel, panel_within},
};

/// The list of consumers is refreshed after `DISCOVERY_PAUSE_FACTOR` times the duration of the last refresh, within
/// these limits.
const DISCOVERY_INTERVAL: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(40));
const DISCOVERY_PAUSE_FACTOR: u32 = 100;
/// Each database adds this much to the timeout, because its inbox is searched for consumers.
const TIMEOUT_PER_DATABASE: Duration = Duration::from_millis(200);
/// A search that times out continues in the next sample.
const NEWCOMERS_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Consumers {
    pub(crate) all: Vec<Consumer>,
    /// Each topic of each consumer, with or without a dead letter topic.
    pub(crate) subscriptions: Vec<Subscription>,
    /// One list for each dead letter topic that could be read.
    pub(crate) dead_letters: Vec<Arc<FailureList>>,
    /// The consumers that have new dead letters and no known inbox, by name.
    pub(crate) newcomers: BTreeMap<String, Newcomer>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Default)]
pub(super) struct Reader {
    consumers: BTreeMap<String, Watched>,
    newcomers: newcomers::Reader,
    next_discovery: Option<Instant>,
    pool: Pool,
    dead_letters: dead_letters::Reader,
    admin_ports: Vec<(Url, reqwest::Client)>,
}

impl Reader {
    pub(super) async fn read(
        &mut self,
        options: &Options,
        databases: &Databases,
        outboxes: &[Outbox],
    ) -> Consumers {
        let limit = PANEL_TIMEOUT + TIMEOUT_PER_DATABASE * databases.all().len() as u32;
        let mut found = match panel_within(
            limit,
            "the consumer groups in Kafka",
            self.read_lags(options, databases, outboxes),
        )
        .await
        {
            Ok(problems) => {
                Consumers { problems, newcomers: self.newcomers.by_consumer(), ..Consumers::default() }
            }
            Err(problem) => {
                self.consumers.values_mut().for_each(|watched| watched.consumer.lag_history.record(None));
                return Consumers { problems: vec![problem], ..Consumers::default() };
            }
        };
        found.problems.extend(self.read_statuses().await);
        found.subscriptions = self.consumers.values().flat_map(Watched::all_subscriptions).collect();

        let mut metrics = String::new();
        for scraped in join_all(self.admin_ports.iter().map(scrape)).await {
            match scraped {
                Ok(text) => metrics += &(text + "\n"),
                Err(problem) => found.problems.push(problem),
            }
        }
        for Watched { consumer, subscriptions, inboxes, group, losses, .. } in self.consumers.values_mut() {
            // With several inboxes, an event can be in any of them.
            if let [inbox] = inboxes.as_slice() {
                let subject = format!("the inbox of {}", consumer.name);
                found.problems.extend(
                    panel(&subject, losses.check(consumer, inbox, group, &options.kafka)).await.err(),
                );
            }
            consumer.lag_history.record(consumer.lag.map(|lag| lag as f64));
            consumer.applied = events(&metrics, &consumer.name, "inserted");
            consumer.skipped = events(&metrics, &consumer.name, "skipped").or(consumer.applied.map(|_| 0));
            consumer.dead_letters = (!subscriptions.is_empty()).then_some(0);
            for subscription in subscriptions {
                let read = self.dead_letters.read(subscription, group, &options.kafka);
                match panel(&subscription.dead_letter_topic(), read).await {
                    Ok(list) => {
                        consumer.dead_letters = consumer.dead_letters.map(|count| count + list.total);
                        found.dead_letters.push(list);
                    }
                    Err(problem) => {
                        consumer.dead_letters = None;
                        found.problems.push(problem);
                    }
                }
            }
            found.all.push(consumer.clone());
        }
        found
    }

    /// Reads each inbox once, and returns the problems of those that could not be read.
    async fn read_statuses(&mut self) -> Vec<Problem> {
        let mut inboxes = BTreeMap::new();
        for watched in self.consumers.values_mut() {
            watched.consumer.statuses.clear();
            // The shop's consumers are known only by their subscriptions.
            let subscribed = watched.subscriptions.iter().map(|one| &one.database);
            inboxes.extend(subscribed.chain(&watched.inboxes).map(|one| (one.name.clone(), one.clone())));
        }

        let mut problems = Vec::new();
        for inbox in inboxes.values() {
            let subject = format!("the consumers in {}", inbox.name);
            match panel(&subject, consumer_statuses(&mut self.pool, inbox)).await {
                Ok(statuses) => {
                    for (name, status) in statuses {
                        if let Some(watched) = self.consumers.get_mut(&name) {
                            watched.consumer.statuses.insert(inbox.name.clone(), status);
                        }
                    }
                }
                Err(problem) => problems.push(problem),
            }
        }
        problems
    }

    /// Returns the reasons why the list of consumers is incomplete.
    async fn read_lags(
        &mut self,
        options: &Options,
        databases: &Databases,
        outboxes: &[Outbox],
    ) -> Result<Vec<Problem>> {
        let (began, (shortest, longest), mut problems) = (Instant::now(), DISCOVERY_INTERVAL, Vec::new());
        if self.next_discovery.is_none_or(|due| due <= began) {
            problems = self.discover(options, databases, outboxes).await?;
            let pause = (began.elapsed() * DISCOVERY_PAUSE_FACTOR).clamp(shortest, longest);
            // An incomplete discovery is repeated in the next sample, so its problems stay visible until they end.
            self.next_discovery = problems.is_empty().then_some(began + pause);
        }
        for watched in self.consumers.values_mut() {
            watched.read_lag(&options.kafka).await?;
        }
        Ok(problems)
    }

    async fn discover(
        &mut self,
        options: &Options,
        databases: &Databases,
        outboxes: &[Outbox],
    ) -> Result<Vec<Problem>> {
        let kafka = &options.kafka;
        let mut unowned = topics(kafka).await?;
        let Discovery { subscriptions, inboxes, errors, .. } = discover(databases, &unowned).await;
        unowned.retain(|topic| subscriptions.iter().all(|one| one.dead_letter_topic() != *topic));
        // Nothing shows which topics the consumer of an empty inbox reads, so any dead letter can be its own.
        let has_empty_inbox = errors.is_empty() && self.has_empty_inbox(databases, outboxes, &inboxes).await;
        let published = outboxes.iter().flat_map(|outbox| &outbox.backlog).flat_map(|one| &one.topics);
        let subscribed = subscriptions.iter().map(|one| &one.topic);
        let known_topics: BTreeSet<String> = published.chain(subscribed).cloned().collect();
        let search = self.newcomers.read(kafka, unowned, (!has_empty_inbox).then_some(&known_topics));
        let searched = panel_within(NEWCOMERS_TIMEOUT, "the dead letters of new consumers", search).await;

        let names: BTreeSet<&String> = subscriptions
            .iter()
            .map(|one| &one.consumer)
            .chain(inboxes.iter().map(|(_, name)| name))
            .collect();
        // A consumer that was not found again may be in a database that is down. Its lag is still known from Kafka.
        self.consumers.retain(|name, _| !errors.is_empty() || names.contains(name));
        for name in names {
            let watched = match self.consumers.entry(name.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Watched::new(name, kafka)?),
            };
            watched.subscriptions =
                subscriptions.iter().filter(|one| one.consumer == *name).cloned().collect();
            watched.inboxes =
                inboxes.iter().filter(|(_, owner)| owner == name).map(|(inbox, _)| inbox.clone()).collect();
            watched.consumer.topics = watched.subscriptions.iter().map(|one| one.topic.clone()).collect();
            // Only its committed offsets show the topics of a consumer without a dead letter topic.
            if watched.subscriptions.is_empty() {
                let all = Vec::from_iter(admin::topics(kafka, TOPICS_TIMEOUT).await?.into_keys());
                watched.consumer.topics = consumed_topics(kafka, name, &all).await?;
            }
        }
        for url in &options.metrics[self.admin_ports.len()..] {
            let builder = telemetry::proxy::client_for(url.as_str());
            // Build the HTTP client on a blocking thread, because it reads the system's certificates.
            let client =
                tokio::task::spawn_blocking(|| builder.build()).await.map_err(Problem::unavailable)?;
            let url = url.join("metrics").map_err(Problem::unavailable)?;
            self.admin_ports.push((url, client.map_err(Problem::unavailable)?));
        }
        Ok(errors
            .into_iter()
            .map(|error| Problem::unreadable("the list of consumers", error.into()))
            .chain(searched.err())
            .collect())
    }

    /// Whether a database has an inbox without consumers, and no outbox.
    async fn has_empty_inbox(
        &mut self,
        databases: &Databases,
        outboxes: &[Outbox],
        inboxes: &[(Database, String)],
    ) -> bool {
        let Databases::Own(all) = databases else { return false };
        let unused = all.iter().find(|database| {
            outboxes.iter().all(|outbox| outbox.name != database.name)
                && inboxes.iter().all(|(inbox, _)| inbox.name != database.name)
        });
        let Some(database) = unused else { return false };

        // The database can also have an outbox that is not sampled yet. That sample reports any error.
        let Ok(client) = self.pool.take(database).await else { return false };
        let Ok(is_inbox_only) = outbox::is_inbox_only(&client).await else { return false };
        self.pool.give_back(database, client);
        is_inbox_only
    }
}
