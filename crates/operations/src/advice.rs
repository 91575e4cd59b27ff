//! Builds the options with which an advised command selects the same database, in the shell that has printed it.

use std::path::PathBuf;

use database::ConnectionString;
use outbox::shell_word;

use crate::Database;

/// How the running command has found its databases. Each method's result is empty, or starts with a space.
#[derive(Clone, Default)]
pub struct Advisor {
    /// The value of `--config`.
    pub config: Option<PathBuf>,
    /// The value of `--profile`, unless that is the default.
    pub profile: Option<String>,
    /// The databases that `--source` can select.
    pub sources: Vec<Database>,
    /// Whether there is one source, and no variable makes any command prefer another database.
    pub has_default: bool,
    /// Whether a command without options covers all sources, as it does for the databases of `brewctl dev`.
    pub selects_all: bool,
}

impl Advisor {
    /// The options that select the settings and the local servers, but no single database.
    pub fn shared(&self) -> String {
        let config =
            self.config.iter().map(|file| format!(" --config {}", shell_word(&file.to_string_lossy())));
        config.chain([self.profile()]).collect()
    }

    /// The option `--profile`.
    pub fn profile(&self) -> String {
        self.profile.iter().map(|name| format!(" --profile {}", shell_word(name))).collect()
    }

    /// The options of `brewctl inbox` and `brewctl dlq`.
    pub fn for_inbox(&self, database: &Database) -> String {
        self.shared() + &self.source(database).unwrap_or_else(|| format!(" --url {}", url_word(database)))
    }

    /// Returns the options that select an inbox, and one of its consumers.
    pub fn for_consumer(&self, name: &str, database: &Database) -> String {
        format!(" --of {}{}", shell_word(name), self.for_inbox(database))
    }

    /// The options of `brewctl outbox` and `brewctl doctor`, which refuse a URL that `--config` lacks.
    pub fn for_outbox(&self, database: &Database) -> String {
        match self.source(database) {
            Some(source) => self.shared() + &source,
            None => format!("{} --url {}", self.profile(), url_word(database)),
        }
    }

    /// The options of a command that should cover all outboxes of the settings that have `database`.
    pub fn for_outboxes_with(&self, database: &Database) -> String {
        if (self.config.is_some() || self.selects_all) && self.is_source(database) {
            self.shared()
        } else {
            self.for_outbox(database)
        }
    }

    /// Whether the publisher's settings, as far as they are known here, have `database`.
    pub(crate) fn is_source(&self, database: &Database) -> bool {
        self.source(database).is_some()
    }

    fn source(&self, database: &Database) -> Option<String> {
        let source = self.sources.iter().find(|source| source.url == database.url)?;
        Some(if self.has_default { String::new() } else { format!(" --source {}", shell_word(&source.name)) })
    }
}

/// The database's URL for a shell. A URL with a secret is replaced by a variable.
pub fn url_word(Database { name, url }: &Database) -> String {
    let parsed = url.parse::<ConnectionString>();
    // An unknown parameter may be another client's secret.
    let is_public =
        |parsed: ConnectionString| parsed.get("password").is_none() && parsed.ignored().next().is_none();
    if !url.to_lowercase().contains("password") && parsed.is_ok_and(is_public) {
        return shell_word(url);
    }

    let holders = std::env::vars_os().filter(|(_, value)| value == url.as_str());
    let names = holders.filter_map(|(variable, _)| variable.into_string().ok());
    match names.filter(|variable| variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')).min() {
        Some(variable) => format!("\"${{{variable}:?}}\""),
        None => unknown_url_word(name),
    }
}

/// A variable for the URL of the database or the consumer `name`. The shell fails while it is unset.
pub(crate) fn unknown_url_word(name: &str) -> String {
    let suffix = name.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let mut variable = format!("URL_OF_{suffix}");
    // Earlier advice may have set it for a database of the same name on another server.
    while std::env::var_os(&variable).is_some() {
        variable += "_2";
    }
    format!("\"${{{variable}:?}}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_selects_its_database_and_hides_the_password() {
        let app = Database::at("postgres://ada:secret@host/app").unwrap();
        let sales = Database::at("postgres://ada:secret@host/sales-2").unwrap();
        let open = Database::at("postgres://ada@host/open?schema=brew").unwrap();
        let advisor =
            Advisor { config: Some("my app.toml".into()), sources: vec![app.clone()], ..Advisor::default() };

        assert_eq!(advisor.for_inbox(&app), " --config 'my app.toml' --source app");
        assert_eq!(advisor.for_inbox(&sales), r#" --config 'my app.toml' --url "${URL_OF_SALES_2:?}""#);
        assert_eq!(advisor.for_outbox(&open), " --url 'postgres://ada@host/open?schema=brew'");
        assert_eq!(
            url_word(&Database::at("postgres://ada@host/app?token=secret").unwrap()),
            r#""${URL_OF_APP:?}""#
        );
        assert_eq!(Advisor { config: None, has_default: true, ..advisor }.for_outbox(&app), "");
    }
}
