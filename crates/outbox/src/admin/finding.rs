//! The result of one check. The doctors of the publisher and the receiver print it, and the console shows it.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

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

/// An element of the output of `doctor --json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    /// How serious the result is.
    pub level: Level,
    /// What was checked, such as `kafka` or `sources.orders`.
    pub subject: String,
    /// The result.
    pub found: String,
    /// What an operator should do.
    pub fix: Option<String>,
}

impl Finding {
    /// Returns the output of `doctor`.
    #[must_use]
    pub fn format_all(findings: &[Self], json: bool) -> String {
        match json {
            true => format!("{:#}", serde_json::json!(findings)),
            false => findings.iter().map(Self::to_string).collect::<Vec<_>>().join("\n"),
        }
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { level, subject, found, fix } = self;
        let label = if *level == Level::Problem { "PROBLEM".to_owned() } else { level.to_string() };
        write!(f, "{label:8} {subject}: {found}")?;
        fix.iter().try_for_each(|fix| write!(f, "\n{:8} fix: {fix}", ""))
    }
}
