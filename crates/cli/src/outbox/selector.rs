//! The options that select outboxes.

use clap::Args;
use messaging::KafkaOptions;
use operations::{
    Database, Databases,
    internal::{Advisor, url_word},
};
use outbox::{
    Selection,
    internal::{shell_word, superseded_topics},
};
use tokio_postgres::Client;

use super::names;
use crate::selection::{
    INBOX_URL, OUTBOX_URL, Selector, Target, announce_change, require_among, with_added_services,
    with_inboxes,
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
}

impl OutboxSelector {
    /// Returns the options with which an advised command selects this outbox.
    pub(super) fn option(&self) -> String {
        let mut options = self.databases.target.advisor().shared();
        let name = self.of.as_ref().or(self.databases.source.as_ref());
        options.extend(name.map(|name| format!(" --of {}", shell_word(name))));
        let database = self.url().and_then(|url| Database::at(&url).ok());
        options.extend(database.map(|database| format!(" --url {}", url_word(&database))));
        options.trim_start().to_owned()
    }

    /// Returns `brewctl outbox SUBCOMMAND` for this outbox.
    pub(super) fn command(&self, subcommand: &str) -> String {
        format!("brewctl outbox {subcommand} {}", self.option()).trim_end().to_owned()
    }

    /// `--of` and `--config` select an outbox by its name, and take precedence over a URL.
    fn is_named(&self) -> bool {
        self.of.is_some() || self.databases.target.config.is_some()
    }

    fn url(&self) -> Option<String> {
        let url = self.databases.url.clone().or_else(|| std::env::var(OUTBOX_URL).ok());
        url.filter(|_| !self.is_named() && self.databases.source.is_none())
    }

    fn refuse_other_url(&self, selected: &[Database]) -> anyhow::Result<()> {
        let Some(url) = self.databases.url.as_ref().filter(|_| self.is_named()) else { return Ok(()) };
        let urls = Vec::from_iter(selected.iter().map(|database| database.url.as_str()));
        require_among(url, &urls, if self.of.is_some() { "--url and --of" } else { "--url and --config" })
    }

    pub(super) async fn one(&self) -> anyhow::Result<Database> {
        let option = if self.url().is_some() { "?schema= in --url" } else { "--of" };
        let known = self.known().await?;
        let mut selected = known.select(self.of.as_deref(), option);
        if selected.is_err()
            && let (Some(name), Databases::Own(all)) = (&self.of, &known)
            && let Some(found) = names::find(all, name, self.databases.target.uses_default_source()?).await
        {
            selected = Ok(found.clone());
        }

        let selected = selected?;
        self.refuse_other_url(std::slice::from_ref(&selected))?;
        Ok(selected)
    }

    /// Returns the outbox that `--of` selects. Without `--of`, returns the outboxes at `--url`. Without either option,
    /// returns every known outbox.
    pub(crate) async fn all(&self) -> anyhow::Result<Databases> {
        match self.of {
            Some(_) => Ok(Databases::Own(vec![self.one().await?])),
            None => self.known().await,
        }
    }

    async fn known(&self) -> anyhow::Result<Databases> {
        if self.databases.url.is_none() || !self.is_named() {
            return self.databases.databases(self.url()).await;
        }

        let known = self.databases.target.databases().await?;
        self.refuse_other_url(known.all())?;
        Ok(known)
    }

    /// Returns the outboxes that `brewctl outbox status` shows. Unlike [`Self::all`], it uses `BREW_OUTBOX_URL` only if
    /// no other outbox is known. The reason is that scripts written for Brew's first release expect `status` to ignore
    /// this variable.
    pub(super) async fn all_for_status(&self) -> anyhow::Result<Databases> {
        if self.url().is_some()
            && self.databases.url.is_none()
            && let Ok(Some(known)) = self.databases.target.explicit_databases().await
        {
            return Ok(known);
        }
        self.all().await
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
            topics => Ok(operations::internal::objection(&self.kafka().await?, topics).await),
        }
    }

    pub(super) async fn open(&self) -> anyhow::Result<Client> {
        Ok(self.one().await?.open().await?)
    }

    pub(super) async fn open_to_change(&self) -> anyhow::Result<Client> {
        let database = self.one().await?;
        announce_change(&database.url);
        Ok(database.open().await?)
    }
}
