//! The rule by which a command selects its databases. docs/operations/commands.md states it for users.
//!
//! The first of these that names a database wins:
//!
//! 1. `--url`.
//! 2. `BREW_INBOX_URL`, which only commands for consumers read.
//! 3. `--config`.
//! 4. `BREW_OUTBOX_URL`, which only commands for outboxes read.
//! 5. `DATABASE_URL`.
//! 6. The local shop, the `BREW__SOURCES__` variables, and a `brewctl dev` that runs in this folder.
//!
//! Without `--config`, a `DATABASE_URL` that names one database of `brewctl dev` selects them all.

use anyhow::{Context, ensure};
use database::urls::url_from_environment;

use super::{
    settings::Settings,
    urls::{is_same_server, require_among},
};

pub(super) const OUTBOX_URL: &str = "BREW_OUTBOX_URL";
pub(crate) const INBOX_URL: &str = "BREW_INBOX_URL";

/// What a command looks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Outbox,
    Inbox,
    DeadLetters,
    /// The databases among which `--source` and an outbox's `--of` select. Only steps 3, 5 and 6 apply, so that a name
    /// selects the same database in every command.
    Names,
}

/// The options and variables of steps 1 to 5.
#[derive(Default)]
pub(super) struct Candidates {
    pub(super) url: Option<String>,
    pub(super) inbox_url: Option<String>,
    pub(super) config: Option<Settings>,
    pub(super) outbox_url: Option<String>,
    pub(super) database_url: Option<String>,
}

/// Where a command's databases are.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) enum Choice {
    /// At the URL of `--url`, `BREW_INBOX_URL` or `BREW_OUTBOX_URL`.
    Url(String),
    Config,
    /// At `DATABASE_URL`, which may name only the shop's server.
    DatabaseUrl(String),
    /// Step 6.
    Fallback,
}

impl Candidates {
    pub(super) fn choose(self, subject: Subject) -> anyhow::Result<Choice> {
        let Self { url, inbox_url, config, outbox_url, database_url } = self;
        let is_consumer = matches!(subject, Subject::Inbox | Subject::DeadLetters);
        let outbox_url = outbox_url.filter(|_| subject == Subject::Outbox);

        if let Some(url) = url.filter(|_| subject != Subject::Names) {
            // A consumer can have its own database, and take only its Kafka settings from the file.
            if let Some(config) = config.filter(|_| !is_consumer) {
                config.require_known(&url, "--url and --config")?;
            }
            return Ok(Choice::Url(url));
        }

        if let Some(url) = inbox_url.filter(|_| is_consumer) {
            // `dlq` can take its Kafka settings from a publisher's file. Any other file must have this database.
            if let Some(config) = config.filter(|config| subject == Subject::Inbox || config.is_receiver()) {
                config.require_known(&url, "BREW_INBOX_URL and --config")?;
            }
            return Ok(Choice::Url(url));
        }

        let Some(config) = config else {
            let choice = outbox_url.map(Choice::Url).or(database_url.map(Choice::DatabaseUrl));
            return Ok(choice.unwrap_or(Choice::Fallback));
        };

        // `DATABASE_URL` completes a file. It is the source of a publisher that has no others, it selects the source
        // that has the inbox, and its login can do more than a receiver's.
        if let Some(url) = database_url.filter(|_| subject == Subject::Inbox || !config.has_sources()) {
            config.require_known(&url, "DATABASE_URL and --config")?;
            return Ok(Choice::DatabaseUrl(url));
        }
        if config.has_sources() || config.is_receiver() {
            return Ok(Choice::Config);
        }
        outbox_url.map(Choice::Url).context("--config names no source, and DATABASE_URL is not set")
    }
}

/// Steps 4 and 5 for `migrate` and `doctor`. The variables must agree, because outbox-publisher reads only
/// `DATABASE_URL`, whose login owns the tables.
pub(crate) fn publisher_url() -> anyhow::Result<Option<String>> {
    let url = url_from_environment();
    let outbox_url = std::env::var(OUTBOX_URL).ok();
    if let (Some(url), Some(outbox_url)) = (&url, &outbox_url) {
        require_among(url, &[outbox_url], "DATABASE_URL and BREW_OUTBOX_URL")?;
    }
    Ok(url.or(outbox_url))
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
        Subject::{DeadLetters, Inbox, Names, Outbox},
        *,
    };

    const A: &str = "postgres://app@127.0.0.1:1/a";
    const A_AS_OPERATOR: &str = "postgres://operator@127.0.0.1:1/a";
    const B: &str = "postgres://app@127.0.0.1:1/b";
    const C: &str = "postgres://app@127.0.0.1:1/c";

    fn file(settings: Value) -> Candidates {
        Candidates { config: Some(serde_json::from_value(settings).unwrap()), ..Candidates::default() }
    }

    fn publisher_file() -> Candidates {
        file(json!({"sources": {"a": {"url": A}, "c": {"url": C}}}))
    }

    fn receiver_file() -> Candidates {
        file(json!({"database": {"url": A}}))
    }

    fn variables() -> Candidates {
        Candidates {
            inbox_url: Some(B.into()),
            outbox_url: Some(C.into()),
            database_url: Some(A.into()),
            ..Candidates::default()
        }
    }

    fn assert_refused(candidates: Candidates, subject: Subject, conflict: &str) {
        let error = candidates.choose(subject).unwrap_err().to_string();
        assert!(error.starts_with(conflict), "{error}");
    }

    #[test]
    fn each_command_prefers_its_own_variable_to_database_url() {
        assert_eq!(variables().choose(Inbox).unwrap(), Choice::Url(B.into()));
        assert_eq!(variables().choose(DeadLetters).unwrap(), Choice::Url(B.into()));
        assert_eq!(variables().choose(Outbox).unwrap(), Choice::Url(C.into()));
        assert_eq!(variables().choose(Names).unwrap(), Choice::DatabaseUrl(A.into()));
    }

    #[test]
    fn no_command_reads_the_other_sides_variable() {
        let consumer = Candidates { inbox_url: Some(B.into()), ..Candidates::default() };
        assert_eq!(consumer.choose(Outbox).unwrap(), Choice::Fallback);

        let outbox = Candidates { outbox_url: Some(B.into()), ..Candidates::default() };
        assert_eq!(outbox.choose(Inbox).unwrap(), Choice::Fallback);
    }

    #[test]
    fn url_option_wins_unless_an_outboxs_file_contradicts_it() {
        for subject in [Outbox, Inbox, DeadLetters] {
            let all = Candidates {
                url: Some(A_AS_OPERATOR.into()),
                config: publisher_file().config,
                ..variables()
            };
            assert_eq!(all.choose(subject).unwrap(), Choice::Url(A_AS_OPERATOR.into()));
        }

        let elsewhere = || Candidates { url: Some(B.into()), ..publisher_file() };
        assert_eq!(elsewhere().choose(Inbox).unwrap(), Choice::Url(B.into()));
        assert_eq!(elsewhere().choose(Names).unwrap(), Choice::Config);
        assert_refused(elsewhere(), Outbox, "--url and --config");
    }

    #[test]
    fn publishers_file_follows_the_inbox_url_and_precedes_the_outbox_url() {
        let all = || Candidates { config: publisher_file().config, ..variables() };
        assert_refused(all(), Inbox, "BREW_INBOX_URL and --config");
        assert_eq!(all().choose(DeadLetters).unwrap(), Choice::Url(B.into()));
        assert_eq!(all().choose(Outbox).unwrap(), Choice::Config);
    }

    #[test]
    fn only_inbox_compares_database_url_with_a_publishers_file() {
        let with_url = |url: &str| Candidates { database_url: Some(url.into()), ..publisher_file() };
        assert_eq!(with_url(B).choose(Outbox).unwrap(), Choice::Config);
        assert_eq!(with_url(B).choose(DeadLetters).unwrap(), Choice::Config);
        assert_refused(with_url(B), Inbox, "DATABASE_URL and --config");
        assert_eq!(with_url(C).choose(Inbox).unwrap(), Choice::DatabaseUrl(C.into()));
    }

    #[test]
    fn variable_must_agree_with_a_receivers_file_and_supplies_the_login() {
        let with_url = |url: &str| Candidates { database_url: Some(url.into()), ..receiver_file() };
        for subject in [Outbox, Inbox, DeadLetters] {
            assert_eq!(receiver_file().choose(subject).unwrap(), Choice::Config);
            assert_eq!(
                with_url(A_AS_OPERATOR).choose(subject).unwrap(),
                Choice::DatabaseUrl(A_AS_OPERATOR.into())
            );
            assert_refused(with_url(B), subject, "DATABASE_URL and --config");
        }

        for subject in [Inbox, DeadLetters] {
            let elsewhere = Candidates { inbox_url: Some(B.into()), ..receiver_file() };
            assert_refused(elsewhere, subject, "BREW_INBOX_URL and --config");
        }
    }

    #[test]
    fn file_without_sources_names_database_url_and_never_falls_back() {
        let all = Candidates { config: file(json!({})).config, ..variables() };
        assert_eq!(all.choose(Outbox).unwrap(), Choice::DatabaseUrl(A.into()));
        assert_refused(file(json!({})), Outbox, "--config names no source");
    }
}
