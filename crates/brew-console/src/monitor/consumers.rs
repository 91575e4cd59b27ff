//! Reads each consumer's lag and dead letters from Kafka. Also reads the numbers of applied and skipped events from the
//! consumer's metrics endpoint.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use messaging::{Group, admin};
use operations::dead_letters::{Discovery, Subscription, consumed_topics, discover, topics};
use telemetry::catalogue::CONSUMER_EVENTS;
use url::Url;

use super::{FailureList, History, dead_letters};
use crate::{
    options::Options,
    problem::{PANEL_TIMEOUT, Problem, Result, panel, panel_within},
};

/// The list of consumers is refreshed after `DISCOVERY_PAUSE_FACTOR` times the duration of the last refresh, within
/// these limits.
const DISCOVERY_INTERVAL: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(300));
const DISCOVERY_PAUSE_FACTOR: u32 = 100;
/// Each database adds this much to the timeout, because its inbox is searched for consumers.
const TIMEOUT_PER_DATABASE: Duration = Duration::from_millis(200);
/// A consumer has stopped if records have waited in a partition for this long, and its offset there has not changed.
const STUCK_AFTER: Duration = Duration::from_secs(60);
const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Consumers {
    pub(crate) all: Vec<Consumer>,
    /// One list for each dead letter topic that could be read.
    pub(crate) dead_letters: Vec<Arc<FailureList>>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Clone, Default)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) topics: Vec<String>,
    /// The number of unread records. It is `None` if the topics are unknown, or if they have records and the Kafka
    /// consumer group called `name` has committed no offset.
    pub(crate) lag: Option<i64>,
    pub(crate) lag_history: History,
    /// Whether records are waiting, and the consumer is either stuck or not running.
    pub(crate) is_stopped: bool,
    /// `None` if the consumer has no dead letter topic, or if one could not be read.
    pub(crate) dead_letters: Option<usize>,
    pub(crate) applied: Option<i64>,
    pub(crate) skipped: Option<i64>,
}

#[derive(Default)]
pub(super) struct Reader {
    consumers: BTreeMap<String, Watched>,
    next_discovery: Option<Instant>,
    dead_letters: dead_letters::Reader,
    admin_ports: Vec<(Url, reqwest::Client)>,
}

struct Watched {
    consumer: Consumer,
    subscriptions: Vec<Subscription>,
    group: Group,
    /// For each partition with unread records, the committed offset and when it was first seen.
    waiting: BTreeMap<(String, i32), (i64, Instant)>,
}

impl Reader {
    pub(super) async fn read(&mut self, options: &Options) -> Consumers {
        let limit = PANEL_TIMEOUT + TIMEOUT_PER_DATABASE * options.databases.all().len() as u32;
        let mut found =
            match panel_within(limit, "the consumer groups in Kafka", self.read_lags(options)).await {
                Ok(problems) => Consumers { problems, ..Consumers::default() },
                Err(problem) => {
                    self.consumers.values_mut().for_each(|watched| watched.consumer.lag_history.record(None));
                    return Consumers { problems: vec![problem], ..Consumers::default() };
                }
            };
        let mut metrics = String::new();
        for scraped in join_all(self.admin_ports.iter().map(scrape)).await {
            match scraped {
                Ok(text) => metrics += &text,
                Err(problem) => found.problems.push(problem),
            }
        }
        for Watched { consumer, subscriptions, group, .. } in self.consumers.values_mut() {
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

    /// Returns the reasons why the list of consumers is incomplete.
    async fn read_lags(&mut self, options: &Options) -> Result<Vec<Problem>> {
        let (began, (shortest, longest), mut problems) = (Instant::now(), DISCOVERY_INTERVAL, Vec::new());
        if self.next_discovery.is_none_or(|due| due <= began) {
            problems = self.discover(options).await?;
            let pause = (began.elapsed() * DISCOVERY_PAUSE_FACTOR).clamp(shortest, longest);
            // An incomplete discovery is repeated in the next sample, so its problems stay visible until they end.
            self.next_discovery = problems.is_empty().then_some(began + pause);
        }
        for Watched { consumer, group, waiting, .. } in self.consumers.values_mut() {
            let topics = &consumer.topics;
            let (starts, committed, ends) =
                tokio::try_join!(group.starts(topics), group.committed(topics), group.ends(topics))?;
            let lags = ends.zip(&starts.zip(&committed.offsets, i64::max), |end, next| (end - next).max(0));
            let lag: i64 = lags.iter().map(|(_, _, lag)| lag).sum();
            let is_known =
                lag == 0 && !topics.is_empty() || committed.offsets.iter().any(|(_, _, offset)| offset > 0);
            consumer.lag = is_known.then_some(lag);
            let before = std::mem::take(waiting);
            // A lag of 1 is ignored, because a transaction marker at the end of a partition causes it too.
            for (topic, partition, _) in lags.iter().filter(|(_, _, lag)| is_known && *lag > 1) {
                let (key, offset) = ((topic.to_owned(), partition), committed.offsets.get(topic, partition));
                let since =
                    before.get(&key).filter(|(known, _)| *known == offset).map_or(began, |(_, since)| *since);
                waiting.insert(key, (offset, since));
            }
            let longest_wait = waiting.values().map(|(_, since)| began - *since).max().unwrap_or_default();
            consumer.is_stopped = longest_wait >= STUCK_AFTER
                || !longest_wait.is_zero() && !group.is_stable(&consumer.name).await?;
        }
        Ok(problems)
    }

    async fn discover(&mut self, options: &Options) -> Result<Vec<Problem>> {
        let Discovery { subscriptions, inboxes: mut others, errors, .. } =
            discover(&options.databases, &topics(&options.kafka).await?).await;
        let mut by_name = BTreeMap::<_, (Vec<String>, Vec<Subscription>)>::new();
        for one in subscriptions {
            let (topics, subscriptions) = by_name.entry(one.consumer.clone()).or_default();
            topics.push(one.topic.clone());
            subscriptions.push(one);
        }
        // The loop above finds only consumers that have a dead letter topic. Find the other consumers in the inbox
        // tables, and infer their topics from their committed offsets.
        others.retain(|(_, name)| !by_name.contains_key(name));
        if !others.is_empty() {
            let topics: Vec<String> =
                admin::topics(&options.kafka, TOPICS_TIMEOUT).await?.into_keys().collect();
            for (_, name) in others {
                let consumed = consumed_topics(&options.kafka, &name, &topics).await?;
                by_name.insert(name, (consumed, Vec::new()));
            }
        }
        let mut known = std::mem::take(&mut self.consumers);
        for (name, (topics, subscriptions)) in by_name {
            let (consumer, group, waiting) = match known.remove(&name) {
                Some(Watched { consumer, group, waiting, .. }) => (consumer, group, waiting),
                None => (Consumer::default(), Group::new(&options.kafka, &name)?, BTreeMap::new()),
            };
            let consumer = Consumer { name: name.clone(), topics, ..consumer };
            self.consumers.insert(name, Watched { consumer, subscriptions, group, waiting });
        }
        // A consumer that was not found again may be in a database that is down. Its lag is still known from Kafka.
        if !errors.is_empty() {
            self.consumers.append(&mut known);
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

async fn scrape((url, client): &(Url, reqwest::Client)) -> Result<String> {
    let get = async { client.get(url.clone()).send().await?.error_for_status()?.text().await };
    let source = format!("the metrics at {}", url.origin().ascii_serialization());
    panel(&source, async { get.await.map_err(|error| Problem::unavailable(error.without_url())) }).await
}

/// Returns how many events consumer group `group` has handled with `outcome`, by summing the matching `CONSUMER_EVENTS`
/// samples. `metrics` is in the Prometheus text format.
fn events(metrics: &str, group: &str, outcome: &str) -> Option<i64> {
    let labels = [format!("group=\"{group}\""), format!("outcome=\"{outcome}\"")];
    let samples = metrics.lines().filter(|line| {
        line.starts_with(CONSUMER_EVENTS.name) && labels.iter().all(|label| line.contains(label))
    });
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<i64>().ok()).reduce(|sum, value| sum + value)
}
