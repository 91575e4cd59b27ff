//! `brewctl topics`, which creates missing Kafka topics. A deployment runs it as a job before the services start.

use std::{process::ExitCode, time::Duration};

use database::urls::url_from_environment;
use local_dev::{arguments::topic_name, dev::Running, profile::kafka_options};
use messaging::{Error, KafkaOptions};
use operations::topics::TopicNames;
use telemetry::output::{line, note};
use tokio::time::Instant;

use crate::selection::{Target, refuse_fallback};

/// The pause between attempts while brokers are missing.
const PAUSE: Duration = Duration::from_secs(1);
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
    /// Partitions per new topic, 6 by default. `brewctl outbox repartition` changes an existing topic.
    #[arg(long, env = "BREW__KAFKA__PARTITIONS")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    partitions: Option<u16>,
    /// Replication factor. The default is the number of brokers, up to 3, or the cluster's default if that is higher.
    /// min.insync.replicas is one less, or the cluster's default if that is higher.
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..=10))]
    replication: Option<i32>,
    /// Has no effect, because existing topics are always accepted.
    #[arg(long = "skip-existing", hide = true)]
    _skip_existing: bool,
    /// How long to wait for Kafka's brokers.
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
        let is_for_dev = url_from_environment().is_none_or(|url| dev.urls.contains(&url));
        if let Some(brokers) = &self.brokers {
            return kafka_options(brokers);
        }

        let configured = std::env::var("BREW__KAFKA__BROKERS").ok();
        if configured.is_none()
            && is_for_dev
            && let Some(dev_url) = dev.urls.first()
        {
            refuse_fallback(dev_url)?;
        }
        let brokers = configured.or(dev.brokers.filter(|_| is_for_dev)).unwrap_or(DEFAULT_BROKERS.to_owned());
        note(format_args!("using the Kafka at {brokers}"));
        kafka_options(&brokers)
    }
}

/// Creates the missing topics, and changes no other. Fails if brokers stay away, if Kafka rejects a request, or if a
/// progress topic has the wrong number of partitions.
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

    let partitions = args.partitions.map_or(kafka.partitions, usize::from);
    let deadline = Instant::now() + args.wait;
    loop {
        match operations::topics::create(&kafka, &names, partitions, args.replication).await {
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
            Err(error @ Error::TooFewBrokers { .. }) if Instant::now() + PAUSE < deadline => {
                note(format_args!("waiting: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
