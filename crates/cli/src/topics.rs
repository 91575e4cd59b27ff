//! `brewctl topics`, which creates missing Kafka topics. A deployment runs it as a job before the services start.

use std::{process::ExitCode, time::Duration};

use database::urls::url_from_environment;
use events::topic::dead_letter;
use local_dev::{arguments::topic_name, dev::Running, profile::kafka_options};
use messaging::{Error, KafkaOptions, admin};
use operations::topics::TopicNames;
use telemetry::output::{line, note};
use tokio::time::Instant;

use crate::selection::{Target, refuse_fallback};

/// The pause between attempts while no broker is reachable.
const PAUSE: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_BROKERS: &str = "127.0.0.1:9092";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Kafka bootstrap servers, as a comma-separated list of host:port. --config takes precedence.
    ///
    /// The default is BREW__KAFKA__BROKERS, a `brewctl dev` that runs in this folder, or 127.0.0.1:9092.
    #[arg(long, env = "KAFKA_BROKERS", value_parser = messaging::parse_brokers)]
    brokers: Option<String>,
    #[command(flatten)]
    target: Target,
    /// Create this topic instead of the shop's topics. Can be repeated.
    #[arg(long, value_parser = topic_name)]
    topic: Vec<String>,
    /// Also create this consumer's dead letter topic for TOPIC, or for each --topic. Can be repeated.
    #[arg(long, requires = "topic", value_parser = Consumer::parse, value_name = "NAME[:TOPIC]")]
    consumer: Vec<Consumer>,
    /// For the outbox with this name, create the topic in which exactly-once publishers record their progress. Can be
    /// repeated.
    #[arg(long, value_parser = topic_name)]
    outbox: Vec<String>,
    /// Partitions per topic, 6 by default. Must match `kafka.partitions` in the services and publishers.
    #[arg(long, env = "BREW__KAFKA__PARTITIONS")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    partitions: Option<u16>,
    /// Replication factor, at most the number of brokers. The default is the number of brokers, up to 3.
    /// min.insync.replicas is set to one less than the replication factor, but to at least 1.
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..=10))]
    replication: Option<i32>,
    /// Do not check the partition counts of existing event and dead letter topics.
    #[arg(long)]
    skip_existing: bool,
    /// How long to wait for Kafka to become reachable.
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

#[derive(Clone)]
struct Consumer {
    name: String,
    only_topic: Option<String>,
}

impl Consumer {
    fn parse(text: &str) -> Result<Self, &'static str> {
        Ok(match text.split_once(':') {
            Some((name, topic)) => Self { name: topic_name(name)?, only_topic: Some(topic_name(topic)?) },
            None => Self { name: topic_name(text)?, only_topic: None },
        })
    }
}

impl Args {
    fn kafka(&self) -> anyhow::Result<KafkaOptions> {
        if self.target.config.is_some() {
            return self.target.kafka(false);
        }

        let dev = Running::find();
        let is_for_dev = url_from_environment().is_none_or(|url| Some(url) == dev.url);
        if let Some(brokers) = &self.brokers {
            return kafka_options(brokers);
        }

        let configured = std::env::var("BREW__KAFKA__BROKERS").ok();
        if configured.is_none()
            && is_for_dev
            && let Some(dev_url) = &dev.url
        {
            refuse_fallback(dev_url)?;
        }
        let brokers = configured.or(dev.brokers.filter(|_| is_for_dev)).unwrap_or(DEFAULT_BROKERS.to_owned());
        note(format_args!("using the Kafka at {brokers}"));
        kafka_options(&brokers)
    }

    async fn create(&self, kafka: &KafkaOptions, names: &TopicNames<'_>) -> Result<Vec<String>, Error> {
        let mut events = names.events.to_vec();
        let mut consumers = names.consumers.to_vec();
        if self.skip_existing {
            let existing = admin::topics(kafka, LIST_TIMEOUT).await?;
            events.retain(|topic| !existing.contains_key(*topic));
            consumers.retain(|(topic, consumer)| !existing.contains_key(&dead_letter(topic, consumer)));
        }

        let wanted = TopicNames { events: &events, consumers: &consumers, outboxes: names.outboxes };
        let partitions = self.partitions.map_or(kafka.partitions, usize::from);
        operations::topics::create(kafka, &wanted, partitions, self.replication).await
    }
}

/// Creates the missing topics. Fails if Kafka stays unreachable or rejects a request, or if an existing topic has a
/// different number of partitions. The command never changes a topic's partition count. docs/operations/runbook.md
/// describes how to change it.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let kafka = args.kafka()?;
    let events = Vec::from_iter(args.topic.iter().map(String::as_str));
    let outboxes = Vec::from_iter(args.outbox.iter().map(String::as_str));
    let mut pairs = Vec::new();
    for Consumer { name, only_topic } in &args.consumer {
        let topics = only_topic.as_ref().map_or(args.topic.as_slice(), std::slice::from_ref);
        pairs.extend(topics.iter().map(|topic| (topic.as_str(), name.as_str())));
    }

    let is_shop = events.is_empty() && outboxes.is_empty();
    let names = if is_shop {
        TopicNames::SHOP
    } else {
        TopicNames { events: &events, consumers: &pairs, outboxes: &outboxes }
    };

    let deadline = Instant::now() + args.wait;
    loop {
        match args.create(&kafka, &names).await {
            Ok(lines) => {
                lines.into_iter().for_each(line);
                if is_shop {
                    note("these are the topics of the coffee-shop demo; to create your own, pass --topic");
                }
                return Ok(ExitCode::SUCCESS);
            }
            Err(Error::BrokerAway(address)) if Instant::now() + PAUSE < deadline => {
                note(format_args!("waiting for a broker at {address} ..."));
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
