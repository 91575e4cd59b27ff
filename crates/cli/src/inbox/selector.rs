//! The options that select a consumer.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use inbox::status::ConsumerStatus;
use messaging::KafkaOptions;
use operations::{
    Database, Pool,
    consumers::{active_consumers, consumer_statuses, open_migrated},
    watch::watches_in,
};

use crate::selection::{Selector, announce_change};

type Statuses = BTreeMap<String, ConsumerStatus>;

#[derive(clap::Args)]
pub(crate) struct ConsumerSelector {
    /// The consumer's name in the inbox. It is optional if the database has one consumer.
    #[arg(long, value_name = "NAME")]
    pub(super) of: Option<String>,
    #[command(flatten)]
    pub(super) databases: Selector,
}

pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) status: ConsumerStatus,
}

impl ConsumerSelector {
    pub(super) async fn database(&self) -> anyhow::Result<Database> {
        self.databases.inbox(self.of.as_deref()).await
    }

    pub(super) async fn database_to_change(&self) -> anyhow::Result<Database> {
        self.database().await.inspect(|database| announce_change(&database.url))
    }

    pub(super) fn kafka(&self, database: &Database) -> anyhow::Result<KafkaOptions> {
        self.databases.target.kafka_of(database)
    }

    /// Returns the consumer that --of names, or else every consumer that has a registration, offsets or waiting events.
    pub(super) async fn all(&self, database: &Database) -> anyhow::Result<Statuses> {
        self.select(database, Self::with_state(database).await?)
    }

    /// Like [`Self::all`], but includes the consumers that store only their ids.
    pub(super) async fn all_known(&self, database: &Database) -> anyhow::Result<Statuses> {
        let mut statuses = Self::with_state(database).await?;
        for name in active_consumers(database).await? {
            statuses.entry(name).or_default();
        }
        self.select(database, statuses)
    }

    async fn with_state(database: &Database) -> anyhow::Result<Statuses> {
        let mut pool = Pool::default();
        pool.give_back(database, open_migrated(database).await?);
        let mut statuses = consumer_statuses(&mut pool, database).await?;
        for watch in watches_in(&mut pool, database).await? {
            statuses.entry(watch.registration.consumer).or_default().topics = watch.registration.topics;
        }
        Ok(statuses)
    }

    fn select(&self, database: &Database, mut statuses: Statuses) -> anyhow::Result<Statuses> {
        if let Some(only) = &self.of {
            statuses.retain(|name, _| name == only);
            ensure!(
                !statuses.is_empty(),
                "{only} has no registration, offsets or waiting events in {}; check --of and --url",
                database.name
            );
        }
        Ok(statuses)
    }

    pub(super) async fn one(&self, database: &Database) -> anyhow::Result<Consumer> {
        let mut all = self.all(database).await?;
        if all.len() > 1 {
            bail!("--of must be one of: {}", Vec::from_iter(all.into_keys()).join(", "));
        }

        let (name, status) =
            all.pop_first().context("no consumer is registered in this database; check --url")?;
        Ok(Consumer { name, status })
    }
}
