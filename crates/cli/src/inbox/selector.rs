//! The options that select a consumer.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use operations::{
    Database, Pool,
    internal::{ConsumerStatus, consumer_statuses, open_migrated},
};

#[derive(clap::Args)]
pub(crate) struct ConsumerSelector {
    /// The consumer's name in the inbox. It is optional if the database has one consumer.
    #[arg(long, value_name = "NAME")]
    pub(super) of: Option<String>,
    /// URL of the consumer's database.
    #[arg(long, env = "DATABASE_URL", hide_env_values = true)]
    url: String,
}

pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) status: ConsumerStatus,
}

impl ConsumerSelector {
    pub(super) fn database(&self) -> anyhow::Result<Database> {
        Database::at(&self.url).context("--url")
    }

    /// Returns the consumer that --of names, or else every consumer.
    pub(super) async fn all(&self) -> anyhow::Result<BTreeMap<String, ConsumerStatus>> {
        let database = self.database()?;
        let mut pool = Pool::default();
        pool.give_back(&database, open_migrated(&database).await?);
        let mut statuses = consumer_statuses(&mut pool, &database).await?;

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

    pub(super) async fn one(&self) -> anyhow::Result<Consumer> {
        let mut all = self.all().await?;
        if all.len() > 1 {
            bail!("--of must be one of: {}", Vec::from_iter(all.into_keys()).join(", "));
        }

        let (name, status) =
            all.pop_first().context("no consumer is registered in this database; check --url")?;
        Ok(Consumer { name, status })
    }
}
