//! The options with which every operator command selects its databases. docs/operations/commands.md has their order.

use anyhow::{Context, ensure};
use database::{ConnectionString, internal::url_from_environment};
use operations::{Database, Databases, internal::Advisor};
use telemetry::output::{note, printable};

use super::{
    rule::{INBOX_URL, OUTBOX_URL},
    target::{Target, own_databases},
    urls::is_same_schema,
};

#[derive(clap::Args)]
pub(crate) struct Selector {
    #[command(flatten)]
    pub(crate) target: Target,
    /// URL of the database. The default is DATABASE_URL, or a `brewctl dev` that runs in this folder.
    ///
    /// Commands for an outbox also read BREW_OUTBOX_URL, and commands for a consumer also read BREW_INBOX_URL.
    #[arg(long)]
    pub(crate) url: Option<String>,
    /// Use only the database of this source in the publisher's settings.
    #[arg(long, conflicts_with = "url")]
    pub(crate) source: Option<String>,
}

impl Selector {
    /// Returns the databases of `--url` or `--source`, or else those at `default_url`, or else all known ones.
    pub(crate) async fn databases(&self, default_url: Option<String>) -> anyhow::Result<Databases> {
        if let Some(source) = &self.source {
            let known = self.sources().await?;
            return Ok(Databases::Own(vec![known.select(Some(source), "--source")?]));
        }

        match self.url.clone().or(default_url) {
            Some(url) => own_databases([Database::at(&url).context("--url")?]).await,
            None => self.target.databases().await,
        }
    }

    async fn sources(&self) -> anyhow::Result<Databases> {
        with_added_services(self.target.databases().await?)
    }

    /// Finds out how an advised command can select the databases of this one.
    pub(crate) async fn advisor(&self) -> Advisor {
        let mut advisor = self.target.advisor();
        // After a failure, the advice has the URL instead.
        if (self.url.is_none() || self.target.config.is_some())
            && let Ok(sources) = self.sources().await
        {
            let has_rival = [OUTBOX_URL, INBOX_URL].iter().any(|name| std::env::var_os(name).is_some());
            advisor.has_default = sources.all().len() == 1 && !has_rival;
            advisor.sources = sources.all().to_vec();
        }
        advisor
    }

    /// Returns the database that holds the inbox of `consumer`.
    pub(crate) async fn inbox(&self, consumer: Option<&str>) -> anyhow::Result<Database> {
        let url = url_from_environment();
        let variable = if url.is_some() { "DATABASE_URL" } else { INBOX_URL };
        let url = url.or_else(|| std::env::var(INBOX_URL).ok());
        if self.url.is_none()
            && self.source.is_none()
            && self.target.config.is_some()
            && let Some(url) = &url
        {
            let agreement = self.target.require_configured(url, &format!("{variable} and --config"));
            agreement.context("pass the consumer's database with --url")?;
        }

        let databases = self.databases(url).await?;
        // Each of the shop's databases has the name of its consumer.
        Ok(databases.select(consumer.filter(|_| databases.is_shop()), "--source")?)
    }
}

/// Adds the databases of the services in `BREW_ADDED_SERVICES`, if `databases` are the shop's.
pub(crate) fn with_added_services(mut databases: Databases) -> anyhow::Result<Databases> {
    let Databases::Shop(all) = &mut databases else { return Ok(databases) };
    let services = std::env::var("BREW_ADDED_SERVICES").unwrap_or_default();
    for name in services.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        let is_new = name.ends_with("-service") && all.iter().all(|known| known.name != name);
        ensure!(
            is_new,
            "BREW_ADDED_SERVICES: {name} must end with -service, and differ from the other services"
        );
        let url = operations::database_url(&all[0].url, &name.replace('-', "_"))?;
        all.push(Database { name: name.to_owned(), url });
    }
    Ok(databases)
}

/// Adds the consumers' databases at `urls`.
pub(crate) fn with_inboxes(mut databases: Databases, urls: &[String]) -> anyhow::Result<Databases> {
    let is_shop = databases.is_shop();
    let (Databases::Shop(all) | Databases::Own(all)) = &mut databases;
    for url in urls {
        // In a user's application, a second URL for the same database may have the login that can read the inbox.
        if all.iter().all(|known| known.url != *url && !(is_shop && is_same_schema(url, &known.url))) {
            let mut database = Database::at(url).context("--inbox-url")?;
            // Actions select a database by its name, and two servers can have databases with one name.
            if all.iter().any(|known| known.name == database.name) {
                database.name += &format!(" ({})", all.len() + 1);
            }
            all.push(database);
        }
    }
    Ok(databases)
}

/// Names the database that a command is about to change. Standard output is for scripts, and stays as it is.
pub(crate) fn announce_change(url: &str) {
    let Ok(url) = url.parse::<ConnectionString>() else { return };
    let name = url.get("dbname").or(url.get("user")).unwrap_or("the default");
    let host = url.get("host").or(url.get("hostaddr")).unwrap_or("localhost");
    let port = url.get("port").unwrap_or("5432");
    let schema = url.get("schema").map(|schema| format!(", schema {schema}")).unwrap_or_default();
    note(printable(&format!("database: {name} at {host}:{port}{schema}")));
}
