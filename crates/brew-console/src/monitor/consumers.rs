//! Reads each consumer's lag from Kafka. Also reads the numbers of applied and skipped events from the consumer's
//! metrics endpoint.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use futures::future::join_all;
use messaging::{Group, admin};
use operations::dead_letters::{all_subscriptions, consumed_topics, inbox_consumers};
use telemetry::catalogue::CONSUMER_EVENTS;
use url::Url;

use crate::{
    options::Options,
    problem::{Problem, Result, panel},
};

/// How often the list of consumers is refreshed.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
const TOPICS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub(crate) struct Consumers {
    pub(crate) all: Vec<Consumer>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Clone)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) topics: Vec<String>,
    /// The number of unread records. It is 0 if the consumer's topics are known to be empty. Otherwise it is `None`
    /// until the Kafka consumer group called `name` has committed an offset.
    pub(crate) lag: Option<i64>,
    pub(crate) applied: Option<i64>,
    pub(crate) skipped: Option<i64>,
}

#[derive(Default)]
pub(super) struct Reader {
    groups: Vec<(Consumer, Group)>,
    discovered_at: Option<Instant>,
    admin_ports: Vec<(Url, reqwest::Client)>,
}

impl Reader {
    pub(super) async fn read(&mut self, options: &Options) -> Consumers {
        let mut consumers = match panel("the consumer groups in Kafka", self.lags(options)).await {
            Ok(all) => Consumers { all, problems: Vec::new() },
            Err(problem) => return Consumers { all: Vec::new(), problems: vec![problem] },
        };
        let mut metrics = String::new();
        for scraped in join_all(self.admin_ports.iter().map(scrape)).await {
            match scraped {
                Ok(text) => metrics += &text,
                Err(problem) => consumers.problems.push(problem),
            }
        }
        for consumer in &mut consumers.all {
            consumer.applied = events(&metrics, &consumer.name, "inserted");
            consumer.skipped = events(&metrics, &consumer.name, "skipped").or(consumer.applied.map(|_| 0));
        }
        consumers
    }

    async fn lags(&mut self, options: &Options) -> Result<Vec<Consumer>> {
        if self.discovered_at.is_none_or(|at| at.elapsed() > DISCOVERY_INTERVAL) {
            *self = Self::discover(options).await?;
        }
        let mut all = Vec::new();
        for (consumer, group) in &self.groups {
            let topics = &consumer.topics;
            let (starts, committed, ends) =
                tokio::try_join!(group.starts(topics), group.committed(topics), group.ends(topics))?;
            let lags = ends.zip(&starts.zip(&committed.offsets, i64::max), |end, next| (end - next).max(0));
            let lag: i64 = lags.iter().map(|(_, _, lag)| lag).sum();
            let is_known =
                lag == 0 && !topics.is_empty() || committed.offsets.iter().any(|(_, _, offset)| offset > 0);
            all.push(Consumer { lag: is_known.then_some(lag), ..consumer.clone() });
        }
        Ok(all)
    }

    async fn discover(options: &Options) -> Result<Self> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for one in all_subscriptions(&options.databases, &options.kafka).await? {
            by_name.entry(one.consumer).or_default().push(one.topic);
        }
        // The loop above finds only consumers that have a dead letter topic. Find the other consumers in the inbox
        // tables, and infer their topics from their committed offsets.
        let mut others = inbox_consumers(&options.databases).await?;
        others.retain(|(_, name)| !by_name.contains_key(name));
        if !others.is_empty() {
            let topics: Vec<String> =
                admin::topics(&options.kafka, TOPICS_TIMEOUT).await?.into_keys().collect();
            for (_, name) in others {
                let consumed = consumed_topics(&options.kafka, &name, &topics).await?;
                by_name.insert(name, consumed);
            }
        }
        let mut reader = Self { discovered_at: Some(Instant::now()), ..Self::default() };
        for (name, topics) in by_name {
            let group = Group::new(&options.kafka, &name)?;
            reader.groups.push((Consumer { name, topics, lag: None, applied: None, skipped: None }, group));
        }
        for url in &options.metrics {
            let builder = telemetry::proxy::client_for(url.as_str());
            // Build the HTTP client on a blocking thread, because it reads the system's certificates.
            let client =
                tokio::task::spawn_blocking(|| builder.build()).await.map_err(Problem::unavailable)?;
            let url = url.join("metrics").map_err(Problem::unavailable)?;
            reader.admin_ports.push((url, client.map_err(Problem::unavailable)?));
        }
        Ok(reader)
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
