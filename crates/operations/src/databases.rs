//! Selects the databases that the operator's commands work on.

use database::ConnectionString;
use outbox::shared::{Schemas, matching_schemas};
use tokio_postgres::Client;

use crate::{Error, Result, connect, error::Context, shop};

/// The maximum number of names in an error message.
const MAX_LISTED: usize = 20;

/// A database with an outbox, an inbox, or both.
#[derive(Clone)]
pub struct Database {
    /// The name that is shown to the operator.
    pub name: String,
    /// The connection string, which may contain a password.
    pub url: String,
}

impl Database {
    /// The database at `url`, named after the URL's `dbname`.
    pub fn at(url: &str) -> Result<Self> {
        let name = url.parse::<ConnectionString>()?.get("dbname").unwrap_or("default").to_owned();
        Ok(Self { name, url: url.to_owned() })
    }

    /// If the URL has a schema pattern, such as `?schema=tenant_*`, returns one `Database` for each matching schema
    /// that has an outbox. Each is named `NAME/SCHEMA`. Otherwise returns this database.
    pub async fn expand(self) -> Result<Vec<Self>> {
        let Some(pattern) = ConnectionString::schema_pattern(&self.url) else { return Ok(vec![self]) };
        let outbox = |schema: String| {
            Ok(Self {
                name: format!("{}/{schema}", self.name),
                url: ConnectionString::with_schema(&self.url, &schema)?,
            })
        };
        matching_schemas(&self.open().await?, &pattern, Schemas::WithOutbox)
            .await?
            .into_iter()
            .map(outbox)
            .collect()
    }

    /// Opens a new connection.
    pub async fn open(&self) -> Result<Client> {
        let is_shop = shop::SERVICES.contains(&self.name.as_str());
        let hint = if is_shop { " (use --url for a database that is not the shop's)" } else { "" };
        connect(&self.url).await.context(format!("cannot connect to the database of {}{hint}", self.name))
    }

    /// Opens a new connection, and fails if the outbox lacks a migration.
    pub async fn open_outbox(&self) -> Result<Client> {
        let client = self.open().await?;
        outbox::install::require_current(&client).await?;
        Ok(client)
    }
}

/// All databases of one application, which is either the coffee shop or the user's own.
#[derive(Clone)]
pub enum Databases {
    /// The coffee shop's databases, each named after its service. The inboxes of added services follow.
    Shop(Vec<Database>),
    /// The databases of a user's own application.
    Own(Vec<Database>),
}

impl Databases {
    /// Every database.
    pub fn all(&self) -> &[Database] {
        let (Self::Shop(all) | Self::Own(all)) = self;
        all
    }

    /// Whether these are the coffee shop's databases.
    pub fn is_shop(&self) -> bool {
        matches!(self, Self::Shop(_))
    }

    /// Whether `database` belongs to one of the shop's own services, whose consumer and topics are fixed.
    pub fn is_built_in(&self, database: &Database) -> bool {
        self.is_shop() && shop::SERVICES.contains(&database.name.as_str())
    }

    /// The name of the shop's service that `database` belongs to. It is known before the service has stored anything.
    pub(crate) fn service_of(&self, database: &Database) -> Option<String> {
        (self.is_shop() && database.name.ends_with("-service")).then(|| database.name.clone())
    }

    /// Returns the database called `name`. If `name` is `None`, the default is the shop's first database.
    /// Any other application has a default only if it has a single database. `option` is the command-line option or
    /// form field that supplies `name`. Only error messages use `option`.
    pub fn select(&self, name: Option<&str>, option: &str) -> Result<Database> {
        let all = self.all();
        let has_default = self.is_shop() || all.len() == 1;
        let mut names =
            all.iter().take(MAX_LISTED).map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
        if all.len() > MAX_LISTED {
            names += &format!(", and {} more", all.len() - MAX_LISTED);
        }
        let found = all.iter().find(|one| name.map_or(has_default, |name| name == one.name));
        found.cloned().ok_or_else(|| Error::Invalid(format!("{option} must be one of: {names}")))
    }
}
