//! Reads each consumer's lag and dead letters from Kafka. Also reads the numbers of applied and skipped events from the
//! consumer's metrics endpoint, and its waiting events, pause and gaps from its inbox.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use messaging::{Group, KafkaOptions, admin};
use operations::{
    Databases, Pool,
    dead_letters::{Discovery, consumed_topics, discover, topics},
    internal::{consumer_statuses, owner},
};
use url::Url;

use super::{
    FailureList, Outbox, dead_letters,
    group::{Consumer, Watched, unix_ms_ago},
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
/// The dead letters of a consumer without a known inbox are reported for this long. Only its inbox shows whether they
/// are resolved.
const NEW_FOR: Duration = Duration::from_secs(3600);
const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Consumers {
    pub(crate) all: Vec<Consumer>,
    /// One list for each dead letter topic that could be read.
    pub(crate) dead_letters: Vec<Arc<FailureList>>,
    /// The number of new dead letters of each consumer that has no known inbox, and reads a topic of the outboxes.
    pub(crate) newcomers: BTreeMap<String, usize>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Default)]
pub(super) struct Reader {
    consumers: BTreeMap<String, Watched>,
    newcomers: BTreeMap<String, usize>,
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
            Ok(problems) => Consumers { problems, newcomers: self.newcomers.clone(), ..Consumers::default() },
            Err(problem) => {
                self.consumers.values_mut().for_each(|watched| watched.consumer.lag_history.record(None));
                return Consumers { problems: vec![problem], ..Consumers::default() };
            }
        };
        found.problems.extend(self.read_statuses().await);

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
        self.newcomers = newcomers(kafka, unowned, outboxes).await?;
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
            .collect())
    }
}

/// A consumer that has dead-lettered all its events so far has no row in any inbox.
async fn newcomers(
    kafka: &KafkaOptions,
    mut unowned: Vec<String>,
    outboxes: &[Outbox],
) -> Result<BTreeMap<String, usize>> {
    let published: BTreeSet<_> =
        outboxes.iter().flat_map(|outbox| &outbox.backlog).flat_map(|one| &one.topics).collect();
    unowned.retain(|name| published.iter().any(|topic| name.starts_with(*topic)));
    let mut found = BTreeMap::new();
    for name in &unowned {
        let client = Group::new(kafka, "brew-reader")?;
        let topics = std::slice::from_ref(name);
        let first_new = client.at_time(topics, unix_ms_ago(NEW_FOR)).await?;
        let new = client.ends(topics).await?.zip(&first_new, |end, first| (end - first).max(0));
        let count: i64 = new.iter().map(|(_, _, count)| count).sum();
        if count > 0
            && let Some(consumer) = owner(kafka, name).await?
            && published.iter().any(|topic| ::events::topic::dead_letter(topic, &consumer) == *name)
        {
            *found.entry(consumer).or_default() += count as usize;
        }
    }
    Ok(found)
}
