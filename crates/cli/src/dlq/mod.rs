//! Records that consumers could not read or apply, and what a person can do about them.

mod decide;
mod look;
mod release;

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use events::{EventId, Place, topic};
use inbox::{decided, waiting};
use messaging::{KafkaOptions, Letter, dead_letters};
use tokio_postgres::{Client, error::SqlState};

use crate::{
    lab,
    target::{Database, Databases, Target},
};

/// For reading a dead letter topic whole.
const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the dead letters that have not been redriven or discarded.
    List {
        #[command(flatten)]
        which: Which,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// Show a dead letter's reason, headers and payload.
    Show {
        #[command(flatten)]
        target: Target,
        /// The dead letter topic.
        topic: String,
        /// The position in that topic (partition:offset), as shown by `list`.
        at: String,
        /// Print JSON, for scripts.
        #[arg(long)]
        json: bool,
    },
    /// Send dead letters back to their original topics, in order.
    ///
    /// Consumers skip any event that they have already applied.
    Redrive(decide::Decision),
    /// Discard dead letters permanently and unblock their aggregates.
    Discard(decide::Decision),
    /// Unblock an aggregate that waits for a dead letter which Kafka has deleted.
    Release(release::Args),
}

/// Whose dead letters.
#[derive(Args)]
pub(crate) struct Which {
    #[command(flatten)]
    target: Target,
    /// Select only this consumer, for example inventory-service.
    #[arg(long)]
    of: Option<String>,
    /// Select only this dead letter topic, for example brew.orders.v1.inventory-service.dlq.
    #[arg(long)]
    topic: Option<String>,
    /// URL of the consumer's database, which holds its inbox.
    #[arg(long, env = "BREW_INBOX_URL", hide_env_values = true)]
    url: Option<String>,
    /// The source in --config whose database holds the inbox.
    #[arg(long, requires = "config", conflicts_with = "url")]
    source: Option<String>,
}

/// A dead letter topic, its consumer's database, and what there is in both.
struct Tray {
    topic: String,
    /// The topic that the dead letters came from.
    events: String,
    consumer: String,
    kafka: KafkaOptions,
    client: Client,
    letters: Vec<Letter>,
    /// Events of letters that a decision is not about.
    others: BTreeSet<EventId>,
    /// How many dead letters an aggregate waits behind.
    waiting: BTreeMap<String, i64>,
}

/// The consumers that use an inbox. The recursion reads one index entry for each.
const CONSUMERS: &str = "
    with recursive known (consumer) as (
        select min(consumer) from processed_outbox_ids
         union all
        select (select min(p.consumer) from processed_outbox_ids p where p.consumer > known.consumer)
          from known where consumer is not null)
    select array(select consumer from known where consumer is not null union select consumer from dead_letter_waits)";

impl Which {
    /// Reads the selected dead letter topics whole.
    async fn open(&self) -> anyhow::Result<Vec<Tray>> {
        let databases = match (&self.url, &self.source) {
            (Some(url), _) => Databases::Own(vec![Database::at(url).context("--url")?]),
            (None, Some(source)) => {
                Databases::Own(vec![self.target.databases().await?.select(Some(source), "--source")?])
            }
            (None, None) => self.target.databases().await?,
        };
        let is_shop = matches!(databases, Databases::Shop(_));
        let (databases, kafka) = (databases.all(), self.target.kafka(is_shop)?);
        let topics = messaging::admin::topics(&kafka, CONNECT_TIMEOUT).await?;
        let mut trays = Vec::new();
        for database in &databases {
            let mut consumers = if is_shop {
                vec![database.name.clone()]
            } else {
                self.consumers(database, databases.len() == 1).await?
            };
            consumers.retain(|consumer| self.of.as_ref().is_none_or(|of| of == consumer));
            for consumer in consumers {
                for topic in
                    topics.keys().filter(|topic| self.topic.as_ref().is_none_or(|asked| asked == *topic))
                {
                    let Some(events) = topic.strip_suffix(&topic::dead_letter("", &consumer)) else {
                        continue;
                    };
                    if !is_shop || lab::CONSUMERS.contains(&(events, &consumer)) {
                        trays.push(Tray::read(database, &kafka, events, &consumer).await?);
                    }
                }
            }
        }
        if trays.is_empty() {
            let known: Vec<String> = topics.into_keys().filter(|topic| topic.ends_with(".dlq")).collect();
            bail!("no dead letter topic matches (see --of and --topic); the topics are {}", known.join(", "));
        }
        // The shop's topics keep their released order.
        trays.sort_by_key(|tray| {
            lab::CONSUMERS.iter().position(|known| *known == (&tray.events, &tray.consumer))
        });
        Ok(trays)
    }

    /// A consumer that has applied nothing yet is missing from its inbox. The options can name it, if the database is
    /// the only one.
    async fn consumers(&self, database: &Database, is_only: bool) -> anyhow::Result<Vec<String>> {
        let mut known: Vec<String> = match database.open().await?.query_typed_one(CONSUMERS, &[]).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) && !is_only => {
                return Ok(Vec::new());
            }
            found => {
                found.with_context(|| format!("cannot read the inbox in {}", database.name))?.try_get(0)?
            }
        };
        let in_topic =
            || self.topic.as_ref()?.strip_suffix(".dlq")?.rsplit('.').next().filter(|_| known.is_empty());
        let named = self
            .of
            .as_deref()
            .or_else(in_topic)
            .map(str::to_owned)
            .filter(|named| is_only && !known.contains(named));
        known.extend(named);
        Ok(known)
    }
}

impl Tray {
    async fn read(
        database: &Database,
        kafka: &KafkaOptions,
        events: &str,
        consumer: &str,
    ) -> anyhow::Result<Self> {
        let (client, topic) = (database.open().await?, topic::dead_letter(events, consumer));
        let settled = decided(&client, &topic).await.context("failed to read decisions")?;
        Ok(Self {
            letters: dead_letters(kafka, &topic, &settled, TIMEOUT).await?,
            waiting: waiting(&client, consumer, events).await?.into_iter().collect(),
            others: BTreeSet::new(),
            events: events.to_owned(),
            consumer: consumer.to_owned(),
            kafka: kafka.clone(),
            topic,
            client,
        })
    }
}

/// `partition:offset`, as people write where a letter stands.
fn spot(place: &Place) -> String {
    format!("{}:{}", place.partition, place.offset)
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { which, json } => look::list(&which, json).await,
        Command::Show { target, topic, at, json } => look::show(&target, &topic, &at, json).await,
        Command::Redrive(decision) => decide::redrive(decision).await,
        Command::Release(args) => release::run(args).await,
        Command::Discard(decision) => decide::discard(decision).await,
    }
}
