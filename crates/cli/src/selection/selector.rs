//! The options with which every operator command selects its databases.

use anyhow::{Context, ensure};
use database::{ConnectionString, urls::url_from_environment};
use local_dev::{dev::Running, local::State};
use operations::{Database, Databases, advice::Advisor};
use telemetry::output::{note, printable};

use super::{
    dev::{are_dev_services, dev_services, find_inbox},
    rule::{Candidates, Choice, INBOX_URL, OUTBOX_URL, Subject, refuse_fallback},
    shop::{databases_at, is_maintenance_database, shop_databases, with_added_services},
    target::Target,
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
    fn candidates(&self) -> anyhow::Result<Candidates> {
        let variable = |name| std::env::var(name).ok().filter(|url| !url.is_empty());
        Ok(Candidates {
            url: self.url.clone(),
            inbox_url: variable(INBOX_URL),
            config: self.target.config.is_some().then(|| self.target.settings()).transpose()?,
            outbox_url: variable(OUTBOX_URL),
            database_url: url_from_environment(),
        })
    }

    pub(crate) async fn databases(&self, subject: Subject) -> anyhow::Result<Databases> {
        let Some(source) = &self.source else { return self.find(subject).await };
        Ok(Databases::Own(vec![self.sources().await?.select(Some(source), "--source")?]))
    }

    /// Returns the databases that `--source` can select.
    pub(crate) async fn sources(&self) -> anyhow::Result<Databases> {
        with_added_services(self.find(Subject::Names).await?)
    }

    /// Returns the database that holds the inbox of `consumer`.
    pub(crate) async fn inbox(&self, consumer: Option<&str>) -> anyhow::Result<Database> {
        let databases = self.databases(Subject::Inbox).await?;
        if are_dev_services(databases.all()) {
            return find_inbox(databases.all(), consumer).await;
        }

        // Each of the shop's databases has the name of its consumer.
        Ok(databases.select(consumer.filter(|_| databases.is_shop()), "--source")?)
    }

    async fn find(&self, subject: Subject) -> anyhow::Result<Databases> {
        match self.candidates()?.choose(subject)? {
            Choice::Url(url) => expand_patterns([Database::at(&url).context("--url")?]).await,
            Choice::Config => expand_patterns(self.target.settings()?.databases()?).await,
            Choice::DatabaseUrl(url) => {
                if self.target.config.is_none()
                    && let Some(urls) = dev_services(&url)
                {
                    return databases_of_dev(&urls);
                }

                // `inbox` needs one database, so a database of the shop does not add the shop's others.
                let may_be_shop = self.target.config.is_none()
                    && ConnectionString::schema_pattern(&url).is_none()
                    && (subject != Subject::Inbox || is_maintenance_database(&url));
                if may_be_shop {
                    return databases_at(&url, &self.target.profile).await;
                }
                expand_patterns([Database::at(&url).context("DATABASE_URL")?]).await
            }
            Choice::Fallback => self.fall_back().await,
        }
    }

    async fn fall_back(&self) -> anyhow::Result<Databases> {
        if let Some(shop) = State::found(&self.target.profile)? {
            let servers = shop.servers()?;
            refuse_fallback(&servers.postgres)?;
            return Ok(Databases::Shop(shop_databases(&servers, 0)?));
        }

        let settings = self.target.settings()?;
        if settings.has_sources() {
            return expand_patterns(settings.databases()?).await;
        }

        let unknown =
            "no database is known; set DATABASE_URL, start `brewctl dev`, or run `make up` for the shop";
        let urls = Running::find().urls;
        refuse_fallback(urls.first().context(unknown)?)?;
        databases_of_dev(&urls)
    }

    /// Returns the value of `--url` or `BREW_OUTBOX_URL`, if that selects the outbox.
    pub(crate) fn outbox_url(&self) -> Option<String> {
        match self.candidates().ok()?.choose(Subject::Outbox) {
            Ok(Choice::Url(url)) if self.source.is_none() => Some(url),
            _ => None,
        }
    }

    /// Finds out how an advised command can select the databases of this one.
    pub(crate) async fn advisor(&self) -> Advisor {
        let mut advisor = self.target.advisor();
        // After a failure, the advice has the URL instead.
        if (self.url.is_none() || self.target.config.is_some())
            && let Ok(sources) = self.sources().await
        {
            advisor.has_default = sources.all().len() == 1 && self.is_unambiguous();
            advisor.selects_all = are_dev_services(sources.all()) && self.is_unambiguous();
            advisor.sources = sources.all().to_vec();
        }
        advisor
    }

    /// Whether no variable makes a command without `--url` and `--source` refuse, or prefer another database.
    fn is_unambiguous(&self) -> bool {
        self.candidates().is_ok_and(|all| {
            let has_rival = all.inbox_url.is_some() || all.outbox_url.is_some();
            !has_rival && Candidates { url: None, ..all }.choose(Subject::Inbox).is_ok()
        })
    }
}

fn databases_of_dev(urls: &[String]) -> anyhow::Result<Databases> {
    Ok(Databases::Own(urls.iter().map(|url| Database::at(url)).collect::<Result<_, _>>()?))
}

/// A URL with a pattern, such as `?schema=tenant_*`, becomes one entry for each matching schema that has an outbox.
async fn expand_patterns(databases: impl IntoIterator<Item = Database>) -> anyhow::Result<Databases> {
    let mut all = Vec::new();
    for database in databases {
        all.extend(database.expand().await?);
    }

    ensure!(!all.is_empty(), "no schema that matches the pattern has an outbox");
    Ok(Databases::Own(all))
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
