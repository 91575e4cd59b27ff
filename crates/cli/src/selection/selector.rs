//! The options with which every operator command selects its databases.

use anyhow::{Context, bail, ensure};
use database::{ConnectionString, urls::url_from_environment};
use local_dev::profile::shop_servers;
use operations::{Database, Databases, advice::Advisor};
use telemetry::output::{note, printable};

use super::{
    rule::{Access, Candidates, Choice, INBOX_URL, OUTBOX_URL, Subject},
    settings::Settings,
    shop::{databases_at, is_maintenance_database, shop_databases, with_added_services},
    target::Target,
    urls::may_overlap,
};

#[derive(clap::Args)]
pub(crate) struct Selector {
    #[command(flatten)]
    pub(crate) target: Target,
    /// URL of the database. The default is DATABASE_URL, or a `brewctl dev` that runs in this folder.
    ///
    /// BREW_OUTBOX_URL comes first for an outbox, and BREW_INBOX_URL for a consumer. A command that changes data
    /// refuses if these variables disagree.
    #[arg(long)]
    pub(crate) url: Option<String>,
    /// Use only the database of this source in the publisher's settings.
    #[arg(long, conflicts_with = "url")]
    pub(crate) source: Option<String>,
}

impl Selector {
    /// Applies the rule. With `is_named`, the result is where `--source` and an outbox's `--of` look for their name.
    pub(crate) fn choose(
        &self,
        settings: &Settings,
        subject: Subject,
        access: Access,
        is_named: bool,
    ) -> anyhow::Result<Option<Choice>> {
        let candidates = Candidates {
            subject,
            url: self.url.as_deref(),
            is_named,
            has_config: self.target.config.is_some(),
            settings,
            own_url: std::env::var(if subject == Subject::Consumer { INBOX_URL } else { OUTBOX_URL }).ok(),
            database_url: url_from_environment(),
            profile: &self.target.profile,
        };
        candidates.choose(access)
    }

    /// Returns the selected databases.
    pub(crate) async fn databases(&self, subject: Subject, access: Access) -> anyhow::Result<Databases> {
        if let Some(source) = &self.source {
            return Ok(Databases::Own(vec![self.named(source, access).await?]));
        }

        let settings = self.target.settings()?;
        self.find(self.choose(&settings, subject, access, false)?, &settings).await
    }

    /// Returns the databases that a name can select.
    pub(crate) async fn named_databases(&self, access: Access) -> anyhow::Result<Databases> {
        let settings = self.target.settings()?;
        self.find(self.choose(&settings, Subject::Outbox, access, true)?, &settings).await
    }

    /// Returns the database that `--source` names.
    pub(crate) async fn named(&self, source: &str, access: Access) -> anyhow::Result<Database> {
        Ok(with_added_services(self.named_databases(access).await?)?.select(Some(source), "--source")?)
    }

    /// Returns the database that holds the inbox of `consumer`.
    pub(crate) async fn inbox(&self, consumer: Option<&str>, access: Access) -> anyhow::Result<Database> {
        if let Some(source) = &self.source {
            return self.named(source, access).await;
        }

        let settings = self.target.settings()?;
        let databases = match self.choose(&settings, Subject::Consumer, access, false)? {
            // One inbox is wanted, so a database of the shop does not bring the shop's others.
            Some(Choice::DatabaseUrl(url)) if !is_maintenance_database(&url) => {
                expand_patterns([Database::at(&url).context("DATABASE_URL")?]).await?
            }
            choice => self.find(choice, &settings).await?,
        };

        // Each of the shop's databases has the name of its consumer.
        Ok(databases.select(consumer.filter(|_| databases.is_shop()), "--source")?)
    }

    async fn find(&self, choice: Option<Choice>, settings: &Settings) -> anyhow::Result<Databases> {
        let Target { profile, config } = &self.target;
        match choice {
            Some(Choice::DatabaseUrl(url))
                if config.is_none() && ConnectionString::schema_pattern(&url).is_none() =>
            {
                databases_at(&url, profile).await
            }
            Some(Choice::DatabaseUrl(url) | Choice::Dev(url)) => expand_patterns([Database::at(&url)?]).await,
            Some(Choice::Url(url)) => expand_patterns([Database::at(&url).context("--url")?]).await,
            Some(Choice::Settings) => expand_patterns(settings.databases()?).await,
            Some(Choice::LocalShop) => Ok(Databases::Shop(shop_databases(&shop_servers(profile)?, 0)?)),
            None if config.is_some() => bail!("--config names no source, and DATABASE_URL is not set"),
            None => bail!(
                "no database is known; set DATABASE_URL, start `brewctl dev`, or run `make up` for the shop"
            ),
        }
    }

    /// Returns the URL that an advised change needs in `--url`, in order to select this command's database.
    pub(crate) fn advised_url(&self, subject: Subject) -> Option<String> {
        let settings = self.target.settings().ok()?;
        let choose = |access| self.choose(&settings, subject, access, self.source.is_some());

        match choose(Access::Read).ok()?? {
            Choice::Url(url) => Some(url),
            Choice::DatabaseUrl(url) if choose(Access::Change).is_err() => Some(url),
            _ => None,
        }
    }

    /// Finds out how an advised command can select the databases of this one.
    pub(crate) async fn advisor(&self) -> Advisor {
        let mut advisor = self.target.advisor();
        // After a failure, the advice has the URL instead.
        if (self.url.is_none() || self.target.config.is_some())
            && let Ok(sources) = self.named_databases(Access::Read).await.and_then(with_added_services)
        {
            advisor.has_default = sources.all().len() == 1 && self.is_unambiguous();
            advisor.sources = sources.all().to_vec();
        }
        advisor
    }

    /// Whether no variable makes a command without `--url` and `--source` refuse, or prefer another database.
    fn is_unambiguous(&self) -> bool {
        let has_rival = [OUTBOX_URL, INBOX_URL].iter().any(|name| std::env::var_os(name).is_some());
        let plain = Self { target: self.target.clone(), url: None, source: None };
        let is_accepted =
            |settings| plain.choose(&settings, Subject::Consumer, Access::Change, false).is_ok();

        !has_rival && self.target.settings().is_ok_and(is_accepted)
    }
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
        if all.iter().all(|known| known.url != *url && !(is_shop && may_overlap(url, &known.url))) {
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
