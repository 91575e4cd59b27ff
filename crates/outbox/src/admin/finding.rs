//! The results of `doctor`, which the publisher and the receiver return, and the advice in them.
//!
//! An advised command must select the same database as the command that printed it. Only the printing program knows
//! how its user selected that database. [`Advice`] therefore keeps its commands apart from its prose, until that
//! program displays it with a [`Selection`].

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// The advised commands that need the outbox's database. Advice prints any other command as it is.
const COMMANDS: [Command; 15] = [
    Command::Brewctl("dlq list"),
    Command::Brewctl("migrate"),
    Command::Brewctl("outbox accept-gap"),
    Command::Brewctl("outbox explain"),
    Command::Brewctl("outbox mode"),
    Command::Brewctl("outbox move"),
    Command::Brewctl("outbox parked"),
    Command::Brewctl("outbox redrive"),
    Command::Brewctl("outbox rename"),
    Command::Brewctl("outbox repartition"),
    Command::Brewctl("outbox resume"),
    Command::Brewctl("outbox verify"),
    Command::Either("migrate"),
    Command::Publisher("bridge"),
    Command::Publisher("setup-cdc"),
];

/// The worst level sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Makes `doctor` exit with status 1.
    Problem,
    /// Needs attention, but does not stop events.
    Warning,
    /// The check has passed.
    Ok,
}

impl Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The result of one check, and an element of the output of `doctor --json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    /// How serious the result is.
    pub level: Level,
    /// The checked component, such as `kafka` or `sources.orders`.
    pub subject: String,
    /// The result.
    pub found: String,
    /// What an operator should do.
    pub fix: Option<Advice>,
}

impl Finding {
    /// Formats the finding as `doctor` prints it.
    #[must_use]
    pub fn display<'a>(&'a self, selection: &'a Selection) -> impl Display {
        fmt::from_fn(move |f| {
            let Self { level, subject, found, fix } = self;
            let label = if *level == Level::Problem { "PROBLEM".to_owned() } else { level.to_string() };
            // The result can quote an error that advises a command.
            let found = Advice::from(found.as_str());

            write!(f, "{label:8} {subject}: {}", found.display(selection))?;
            fix.iter().try_for_each(|fix| write!(f, "\n{:8} fix: {}", "", fix.display(selection)))
        })
    }
}

/// The results of all checks of one run of `doctor`.
#[derive(Debug, Default)]
pub struct Report {
    /// The findings, in the order of the checks.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Formats the output of `doctor`, without a final line break.
    #[must_use]
    pub fn display(&self, selection: &Selection) -> String {
        let lines: Vec<_> = self.findings.iter().map(|one| one.display(selection).to_string()).collect();
        lines.join("\n")
    }

    /// Formats the output of `doctor --json`.
    #[must_use]
    pub fn to_json(&self) -> String {
        format!("{:#}", serde_json::json!(self.findings))
    }

    /// The number of findings that make `doctor` fail.
    #[must_use]
    pub fn problem_count(&self) -> usize {
        self.findings.iter().filter(|finding| finding.level == Level::Problem).count()
    }
}

/// What a command needs in order to select one database. The default adds nothing. Every entry is quoted for a shell.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The options of `brewctl`, such as `--source orders`.
    pub options: Vec<String>,
    /// The variables of `outbox-publisher`, such as `BREW_CONFIG=brew.toml`.
    pub variables: Vec<String>,
    /// The option `--debezium FILE`, which can supply the database and the schema. Only `migrate` gets it.
    pub connector: Option<String>,
}

/// A text for an operator, divided into prose and commands.
///
/// It is created from plain text, because advice also arrives in the hints of SQL functions, and in the findings that
/// publishers have stored. `Display` and serde give that text back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Advice(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Prose(String),
    Command(Command),
}

impl Advice {
    /// Formats the advice so that each of its commands uses `selection`.
    #[must_use]
    pub fn display<'a>(&'a self, selection: &'a Selection) -> impl Display {
        fmt::from_fn(move |f| {
            let mut parts = self.0.iter().peekable();
            while let Some(part) = parts.next() {
                match part {
                    Part::Prose(prose) => f.write_str(prose)?,
                    Part::Command(command) => f.write_str(&command.with(selection))?,
                }

                // clap refuses a second `--debezium`.
                if let Part::Command(Command::Brewctl("migrate") | Command::Either("migrate")) = part
                    && let Some(connector) = &selection.connector
                    && !matches!(parts.peek(), Some(Part::Prose(rest)) if rest.starts_with(" --debezium"))
                {
                    write!(f, " {connector}")?;
                }
            }
            Ok(())
        })
    }
}

impl From<&str> for Advice {
    fn from(mut text: &str) -> Self {
        let mut parts = Vec::new();
        while let Some((before, command, after)) = Command::split_at_first(text) {
            parts.extend([Part::Prose(before.to_owned()), Part::Command(command)]);
            text = after;
        }
        parts.push(Part::Prose(text.to_owned()));
        Self(parts)
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<Advice> for String {
    fn from(advice: Advice) -> Self {
        advice.to_string()
    }
}

impl Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.display(&Selection::default()).fmt(f)
    }
}

/// A program and its subcommand, without the arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Brewctl(&'static str),
    Publisher(&'static str),
    /// Both programs have this command. Advice names the publisher's, unless there are options for `brewctl`.
    Either(&'static str),
}

impl Command {
    /// Finds the first command in `text`, and returns it between the text before and after it.
    fn split_at_first(text: &str) -> Option<(&str, Self, &str)> {
        let splits = COMMANDS.into_iter().filter_map(|command| {
            let (before, after) = text.split_once(&command.with(&Selection::default()))?;
            Some((before, command, after))
        });
        splits.min_by_key(|(before, ..)| before.len())
    }

    fn with(self, selection: &Selection) -> String {
        let options: String = selection.options.iter().map(|option| format!(" {option}")).collect();
        let variables: String = selection.variables.iter().map(|variable| format!("{variable} ")).collect();
        match self {
            Self::Either(name) if options.is_empty() => Self::Publisher(name).with(selection),
            Self::Brewctl(name) | Self::Either(name) => format!("brewctl {name}{options}"),
            Self::Publisher(name) => format!("{variables}outbox-publisher {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FIX: &str = "run outbox-publisher migrate --adopt, `outbox-publisher bridge`, or brewctl topics";

    fn finding() -> Finding {
        let found = "see `brewctl outbox parked`".to_owned();
        Finding { level: Level::Problem, subject: "sources.a".to_owned(), found, fix: Some(FIX.into()) }
    }

    #[test]
    fn selection_is_added_to_each_command_that_needs_the_database() {
        let selection = Selection {
            options: vec!["--config a.toml".to_owned()],
            variables: vec!["BREW_CONFIG=a.toml".to_owned()],
            connector: None,
        };

        assert_eq!(
            finding().display(&selection).to_string(),
            "PROBLEM  sources.a: see `brewctl outbox parked --config a.toml`\n         \
             fix: run brewctl migrate --config a.toml --adopt, `BREW_CONFIG=a.toml outbox-publisher bridge`, \
             or brewctl topics"
        );
    }

    #[test]
    fn connector_is_added_only_to_migrate_and_only_once() {
        let selection = Selection { connector: Some("--debezium a".to_owned()), ..Selection::default() };
        let advice =
            Advice::from("outbox-publisher migrate, brewctl migrate --debezium b, brewctl outbox parked");

        assert_eq!(
            advice.display(&selection).to_string(),
            "outbox-publisher migrate --debezium a, brewctl migrate --debezium b, brewctl outbox parked"
        );
    }

    #[test]
    fn fix_is_stored_as_its_plain_text() {
        let stored = json!(finding());

        assert_eq!(stored["fix"], FIX);
        assert_eq!(serde_json::from_value::<Finding>(stored).unwrap().fix, finding().fix);
    }
}
