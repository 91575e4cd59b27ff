//! The addresses of the servers that `brewctl dev` uses.

use anyhow::Context;
use database::urls::plain_url;
use operations::Database;
use telemetry::output::note;

use crate::spring::jdbc_url;

/// The default name of the local database, of a new outbox, and of the consumer.
pub(super) const APPLICATION: &str = "app";

pub(super) struct Addresses {
    /// The first database, which `DATABASE_URL` names.
    pub(super) database: Address,
    /// The databases of `--database`, including the first. They are all on Brew's own server.
    pub(super) named: Vec<Database>,
    pub(super) brokers: Address,
}

impl Addresses {
    /// Returns every database, each under the name that a new outbox in it gets.
    pub(super) fn databases(&self) -> Vec<Database> {
        if self.named.is_empty() {
            return vec![Database { name: APPLICATION.to_owned(), url: self.database.value.clone() }];
        }
        self.named.clone()
    }

    pub(super) fn find_database(&self, name: &str) -> anyhow::Result<Database> {
        let found = self.databases().into_iter().find(|database| database.name == name);
        found.with_context(|| format!("there is no database {name}"))
    }

    pub(super) fn has_several_databases(&self) -> bool {
        self.named.len() > 1
    }

    /// The value of `BREW_DEV_URLS`. A given URL is omitted, because it can contain a comma or a secret.
    pub(super) fn own_urls(&self) -> Option<String> {
        let urls = Vec::from_iter(self.databases().into_iter().map(|database| database.url));
        self.database.is_own.then(|| urls.join(","))
    }

    /// The variables from which each service takes its database.
    pub(super) fn service_variables(&self) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        for Database { name, url } in &self.named {
            let prefix = name.to_ascii_uppercase();
            let jdbc_url = url.parse().ok().as_ref().and_then(jdbc_url);
            variables.push((format!("{prefix}_DATABASE_URL"), plain_url(url)));
            variables.extend(jdbc_url.map(|url| (format!("{prefix}_JDBC_URL"), url)));
        }
        variables
    }
}

pub(super) struct Address {
    pub(super) value: String,
    pub(super) is_own: bool,
}

impl Address {
    pub(super) fn if_own(&self) -> Option<&str> {
        self.is_own.then_some(&self.value)
    }

    pub(super) fn own(server: &str, value: String, description: &str) -> Self {
        let plain = plain_url(&value);
        let without_login = plain.rsplit('@').next().unwrap_or_default();
        note(format_args!("{server:<9} {without_login:<20} {description}"));
        Self { value, is_own: true }
    }

    pub(super) fn given(server: &str, variable: &str, value: &str) -> Self {
        note(format_args!("{server:<9} given by {variable}"));
        Self { value: value.to_owned(), is_own: false }
    }
}
