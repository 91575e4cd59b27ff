//! The options that select outboxes.

use anyhow::Context;
use clap::Args;
use messaging::KafkaOptions;
use operations::{
    Database, Databases,
    advice::{Advisor, url_word},
    compaction,
};
use outbox::{
    admin::{Selection, superseded_topics},
    shell_word,
};
use tokio_postgres::Client;

use super::names;
use crate::selection::{
    INBOX_URL, Selector, Subject, Target, announce_change, require_among, with_added_services, with_inboxes,
};

/// Selects an outbox.
#[derive(Args)]
pub(crate) struct OutboxSelector {
    #[command(flatten)]
    pub(super) databases: Selector,
    /// The outbox to use, by its name in `outbox status`, in the publisher's log or in the outbox-source header. In the
    /// shop, the default is order-service.
    #[arg(long)]
    of: Option<String>,
}

/// Selects outboxes, and the databases of their consumers.
#[derive(Args)]
pub(crate) struct PipelineSelector {
    #[command(flatten)]
    pub(crate) outboxes: OutboxSelector,
    /// URL of a consumer's database, if its inbox is not beside the outbox. Can be repeated.
    #[arg(long, env = INBOX_URL, hide_env_values = true)]
    inbox_url: Vec<String>,
}

impl PipelineSelector {
    pub(crate) fn target(&self) -> &Target {
        &self.outboxes.databases.target
    }

    pub(crate) async fn advisor(&self) -> Advisor {
        self.outboxes.databases.advisor().await
    }

    pub(crate) async fn all(&self) -> anyhow::Result<Databases> {
        with_inboxes(with_added_services(self.outboxes.all().await?)?, &self.inbox_url)
    }

    /// Like [`Self::all`], but fails if `DATABASE_URL` is unreachable. That method then assumes the shop, so a user who
    /// meant to see their own outbox would see the shop instead.
    pub(crate) async fn monitored(&self) -> anyhow::Result<Databases> {
        let databases = self.all().await?;
        if databases.is_shop()
            && let Ok(url) = std::env::var("DATABASE_URL")
        {
            operations::connect(&url).await.context("cannot connect to DATABASE_URL")?;
        }
        Ok(databases)
    }
}

impl OutboxSelector {
    /// Returns the options with which an advised command selects this outbox.
    pub(super) fn option(&self) -> String {
        let mut options = self.databases.target.advisor().shared();
        let name = self.of.as_ref().or(self.databases.source.as_ref());
        options.extend(name.map(|name| format!(" --of {}", shell_word(name))));
        let url = self.databases.outbox_url().filter(|_| self.of.is_none());
        let database = url.and_then(|url| Database::at(&url).ok());
        options.extend(database.map(|database| format!(" --url {}", url_word(&database))));
        options.trim_start().to_owned()
    }

    /// Returns `brewctl outbox SUBCOMMAND` for this outbox.
    pub(super) fn command(&self, subcommand: &str) -> String {
        format!("brewctl outbox {subcommand} {}", self.option()).trim_end().to_owned()
    }

    /// Returns the outboxes among which `--of` selects.
    async fn known(&self) -> anyhow::Result<Databases> {
        self.databases.databases(if self.of.is_some() { Subject::Names } else { Subject::Outbox }).await
    }

    pub(super) async fn one(&self) -> anyhow::Result<Database> {
        let known = self.known().await?;
        let Some(name) = &self.of else {
            let option = if self.databases.outbox_url().is_some() { "?schema= in --url" } else { "--of" };
            return Ok(known.select(None, option)?);
        };

        let mut selected = known.select(Some(name), "--of");
        if selected.is_err()
            && let Databases::Own(all) = &known
            && let Some(found) =
                names::find(all, name, !self.databases.target.settings()?.has_sources()).await
        {
            selected = Ok(found.clone());
        }

        let selected = selected?;
        if let Some(url) = &self.databases.url {
            require_among(url, &[&selected.url], "--url and --of")?;
        }
        Ok(selected)
    }

    /// Returns the outbox that `--of` names, or else all selected outboxes.
    pub(crate) async fn all(&self) -> anyhow::Result<Databases> {
        match self.of {
            Some(_) => Ok(Databases::Own(vec![self.one().await?])),
            None => self.known().await,
        }
    }

    pub(super) async fn kafka(&self) -> anyhow::Result<KafkaOptions> {
        self.databases.target.kafka_for(&self.known().await?)
    }

    /// Returns why the selected rows must not be sent again.
    pub(super) async fn objection(
        &self,
        client: &Client,
        selection: &Selection,
    ) -> anyhow::Result<Option<String>> {
        match superseded_topics(client, selection).await?.as_slice() {
            [] => Ok(None),
            topics => Ok(compaction::objection(&self.kafka().await?, topics).await),
        }
    }

    pub(super) async fn open(&self) -> anyhow::Result<Client> {
        Ok(self.one().await?.open_outbox().await?)
    }

    pub(super) async fn one_to_change(&self) -> anyhow::Result<Database> {
        self.one().await.inspect(|database| announce_change(&database.url))
    }

    pub(super) async fn open_to_change(&self) -> anyhow::Result<Client> {
        Ok(self.one_to_change().await?.open_outbox().await?)
    }
}
