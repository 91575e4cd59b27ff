//! The rule by which every command selects its databases. docs/operations/commands.md states it for users.
//!
//! The first of these that names a database is used:
//!
//! 1. `--url`.
//! 2. The file of `--config`.
//! 3. `BREW_OUTBOX_URL` for an outbox or `BREW_INBOX_URL` for a consumer, and then `DATABASE_URL`.
//! 4. The local shop, the `BREW__SOURCES__` variables, and a `brewctl dev` that runs in this folder.
//!
//! A command that changes data refuses if two variables disagree, unless its command line names the database.

use anyhow::{bail, ensure};
use local_dev::{
    dev::Running,
    profile::{Addresses, Profile},
};

use super::{
    settings::Settings,
    urls::{is_same_schema, is_same_server, require_among},
};

pub(super) const OUTBOX_URL: &str = "BREW_OUTBOX_URL";
pub(crate) const INBOX_URL: &str = "BREW_INBOX_URL";
const DATABASE_URL: &str = "DATABASE_URL";

/// What a command works on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Outbox,
    Consumer,
    /// The outboxes of `migrate` and `doctor`. The local shop is no candidate, because its services migrate it.
    Publisher,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Change,
}

/// The options and variables that can select a command's databases.
pub(super) struct Candidates<'a> {
    pub(super) subject: Subject,
    /// The value of `--url`.
    pub(super) url: Option<&'a str>,
    /// Whether `--source` or an outbox's `--of` will pick one of the chosen databases by its name.
    pub(super) is_named: bool,
    /// Whether `--config` has supplied `settings`.
    pub(super) has_config: bool,
    pub(super) settings: &'a Settings,
    /// The value of `BREW_INBOX_URL` for a consumer, and otherwise of `BREW_OUTBOX_URL`.
    pub(super) own_url: Option<String>,
    pub(super) database_url: Option<String>,
    pub(super) profile: &'a Profile,
}

/// Where a command's databases are.
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(crate) enum Choice {
    /// At the URL of `--url`, `BREW_OUTBOX_URL` or `BREW_INBOX_URL`.
    Url(String),
    /// At `DATABASE_URL`, which can also stand for the shop's server.
    DatabaseUrl(String),
    /// In the settings.
    Settings,
    LocalShop,
    /// At the URL of `brewctl dev`.
    Dev(String),
}

/// A variable that is set.
struct Variable<'a> {
    name: &'static str,
    url: &'a str,
}

impl Variable<'_> {
    fn choice(&self) -> Choice {
        let url = self.url.to_owned();
        if self.name == DATABASE_URL { Choice::DatabaseUrl(url) } else { Choice::Url(url) }
    }
}

impl Candidates<'_> {
    /// Returns `None` if nothing names a database.
    pub(super) fn choose(&self, access: Access) -> anyhow::Result<Option<Choice>> {
        let is_configured = self.has_config && !self.settings.urls().is_empty();
        if let Some(url) = self.url.filter(|_| !self.is_named) {
            // A consumer can have a database of its own, and take only its Kafka settings from the file.
            if is_configured && self.subject != Subject::Consumer {
                require_among(url, &self.settings.urls(), "--url and --config")?;
            }
            return Ok(Some(Choice::Url(url.to_owned())));
        }

        let variables = self.variables();
        if is_configured {
            return self.choose_in_file(&variables, access).map(Some);
        }
        if let Some(first) = variables.first() {
            if access == Access::Change && !self.is_named {
                self.require_agreement(&variables)?;
            }
            return Ok(Some(first.choice()));
        }

        if self.has_config { Ok(None) } else { self.fall_back() }
    }

    fn variables(&self) -> Vec<Variable<'_>> {
        let own_name = if self.subject == Subject::Consumer { INBOX_URL } else { OUTBOX_URL };
        // A name selects the same database in the commands for outboxes and in those for consumers.
        let own_url = self.own_url.as_deref().filter(|_| !self.is_named);

        let mut all = Vec::from_iter(own_url.map(|url| Variable { name: own_name, url }));
        all.extend(self.database_url.as_deref().map(|url| Variable { name: DATABASE_URL, url }));
        // Both must name one database. The login of `DATABASE_URL` owns the tables, as in `outbox-publisher migrate`.
        if self.subject == Subject::Publisher {
            all.reverse();
        }
        all
    }

    /// A publisher's file decides where the outboxes are, but its databases need not have the consumer. A receiver's
    /// file has a login that can do less than an operator's. In these cases, the variables count too.
    fn choose_in_file(&self, variables: &[Variable], access: Access) -> anyhow::Result<Choice> {
        let is_decisive =
            !self.settings.is_receiver() && (self.is_named || self.subject != Subject::Consumer);
        if is_decisive {
            return Ok(Choice::Settings);
        }

        match variables.iter().find(|variable| !self.settings.has_only(variable.url)) {
            None => Ok(variables.first().map_or(Choice::Settings, Variable::choice)),
            Some(_) if access == Access::Read => Ok(Choice::Settings),
            Some(Variable { name, .. }) => {
                bail!(
                    "{name} and --config select different databases or schemas; pass --url or --source, or unset it"
                )
            }
        }
    }

    fn require_agreement(&self, variables: &[Variable]) -> anyhow::Result<()> {
        if let [one, other] = variables {
            ensure!(
                is_same_schema(one.url, other.url),
                "{} and {} select different databases or schemas; pass --url, or unset one",
                one.name,
                other.name
            );
        }

        if let Some(Variable { name, url }) = variables.first()
            && self.settings.has_sources()
        {
            require_among(url, &self.settings.urls(), &format!("{name} and the publisher's sources"))?;
        }
        Ok(())
    }

    fn fall_back(&self) -> anyhow::Result<Option<Choice>> {
        if self.subject != Subject::Publisher
            && let Some(shop) = Addresses::find(self.profile)?
        {
            refuse_fallback(&shop.into_servers()?.postgres)?;
            return Ok(Some(Choice::LocalShop));
        }
        if self.settings.has_sources() {
            return Ok(Some(Choice::Settings));
        }

        let Some(url) = Running::find().url else { return Ok(None) };
        refuse_fallback(&url)?;
        Ok(Some(Choice::Dev(url)))
    }
}

/// Fails if a variable that the command has not read selects another server than the local one at `fallback_url`.
pub(crate) fn refuse_fallback(fallback_url: &str) -> anyhow::Result<()> {
    for (name, value) in settings::environment()? {
        let is_setting = name.starts_with("BREW__SOURCES__") || name.starts_with("BREW__DATABASE__");
        let is_selector = ["BREW_CONFIG", OUTBOX_URL, INBOX_URL].contains(&name.as_str())
            || is_setting && name.trim_end_matches("__FILE").ends_with("__URL");
        ensure!(
            !is_selector || value.is_empty() || is_same_server(&value, fallback_url),
            "{name} is set, but this command would use local servers; set DATABASE_URL, pass --config, or unset it"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{
        Access::{Change, Read},
        Subject::{Consumer, Outbox, Publisher},
        *,
    };

    const A: &str = "postgres://app@127.0.0.1:1/a";
    const A_AS_OPERATOR: &str = "postgres://operator@127.0.0.1:1/a";
    const B: &str = "postgres://app@127.0.0.1:1/b";

    #[derive(Default)]
    struct Case {
        url: Option<&'static str>,
        is_named: bool,
        has_config: bool,
        settings: Option<Value>,
        own_url: Option<&'static str>,
        database_url: Option<&'static str>,
    }

    impl Case {
        fn with_file(settings: Value) -> Self {
            Self { has_config: true, settings: Some(settings), ..Self::default() }
        }

        fn choose(&self, subject: Subject, access: Access) -> Result<Choice, String> {
            let candidates = Candidates {
                subject,
                url: self.url,
                is_named: self.is_named,
                has_config: self.has_config,
                settings: &serde_json::from_value(self.settings.clone().unwrap_or(json!({}))).unwrap(),
                own_url: self.own_url.map(str::to_owned),
                database_url: self.database_url.map(str::to_owned),
                profile: &Profile::named("unused"),
            };
            candidates.choose(access).map(Option::unwrap).map_err(|error| error.to_string())
        }

        fn assert_refused(&self, subject: Subject, conflict: &str) {
            let error = self.choose(subject, Change).unwrap_err();
            assert!(error.starts_with(conflict), "{error}");
        }
    }

    fn source(url: &str) -> Value {
        json!({"sources": {"app": {"url": url}}})
    }

    #[test]
    fn disagreeing_variables_allow_a_read_and_refuse_a_change() {
        let case = Case { own_url: Some(A), database_url: Some(B), ..Case::default() };
        for subject in [Outbox, Consumer] {
            assert_eq!(case.choose(subject, Read), Ok(Choice::Url(A.into())));
        }
        case.assert_refused(Outbox, "BREW_OUTBOX_URL and DATABASE_URL");
        case.assert_refused(Consumer, "BREW_INBOX_URL and DATABASE_URL");
        case.assert_refused(Publisher, "DATABASE_URL and BREW_OUTBOX_URL");

        let case = Case { settings: Some(source(A)), database_url: Some(B), ..Case::default() };
        assert_eq!(case.choose(Outbox, Read), Ok(Choice::DatabaseUrl(B.into())));
        case.assert_refused(Outbox, "DATABASE_URL and the publisher's sources");
    }

    #[test]
    fn schema_pattern_disagrees_with_one_schema() {
        let tenants = "postgres://app@127.0.0.1:1/a?schema=tenant_*";
        let case = Case { own_url: Some(tenants), database_url: Some(A), ..Case::default() };
        case.assert_refused(Outbox, "BREW_OUTBOX_URL and DATABASE_URL");

        let case = Case { own_url: Some(A), ..Case::with_file(source(tenants)) };
        case.assert_refused(Consumer, "BREW_INBOX_URL and --config");
    }

    #[test]
    fn command_line_settles_a_disagreement() {
        let variables = || Case { own_url: Some(A), database_url: Some(B), ..Case::default() };
        for subject in [Outbox, Consumer] {
            let with_url = Case { url: Some(B), ..variables() };
            assert_eq!(with_url.choose(subject, Change), Ok(Choice::Url(B.into())));

            let with_name = Case { is_named: true, ..variables() };
            assert_eq!(with_name.choose(subject, Change), Ok(Choice::DatabaseUrl(B.into())));
        }
    }

    #[test]
    fn publishers_file_decides_for_an_outbox_but_not_for_a_consumer() {
        let case = Case { database_url: Some(B), ..Case::with_file(source(A)) };
        assert_eq!(case.choose(Outbox, Change), Ok(Choice::Settings));
        assert_eq!(case.choose(Consumer, Read), Ok(Choice::Settings));
        case.assert_refused(Consumer, "DATABASE_URL and --config");

        let case = Case { url: Some(B), ..case };
        case.assert_refused(Outbox, "--url and --config");
        assert_eq!(case.choose(Consumer, Change), Ok(Choice::Url(B.into())));
    }

    #[test]
    fn consumers_variable_never_widens_to_all_sources_of_a_file() {
        let file = json!({"sources": {"a": {"url": A}, "b": {"url": B}}});
        let case = Case { own_url: Some(A), ..Case::with_file(file) };
        case.assert_refused(Consumer, "BREW_INBOX_URL and --config");
    }

    #[test]
    fn agreeing_variable_supplies_the_login() {
        let receiver = Case::with_file(json!({"database": {"url": A}}));
        let case = Case { database_url: Some(A_AS_OPERATOR), ..receiver };
        for subject in [Outbox, Consumer] {
            assert_eq!(case.choose(subject, Change), Ok(Choice::DatabaseUrl(A_AS_OPERATOR.into())));
        }

        let case = Case { own_url: Some(A_AS_OPERATOR), database_url: Some(A), ..Case::default() };
        assert_eq!(case.choose(Outbox, Change), Ok(Choice::Url(A_AS_OPERATOR.into())));
        assert_eq!(case.choose(Publisher, Change), Ok(Choice::DatabaseUrl(A.into())));
    }
}
