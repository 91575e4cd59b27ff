//! Something that needs an operator's attention, as data.

use serde::Serialize;

use super::Kind;

/// Whether something is known to be wrong.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// It is wrong.
    Problem,
    /// It could not be checked.
    Unchecked,
    /// Nothing is wrong, so `brewctl status` passes.
    Notice,
}

impl Level {
    /// The word that pages and commands show.
    pub fn label(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Unchecked => "unchecked",
            Self::Notice => "notice",
        }
    }
}

/// Something that needs an operator's attention.
#[derive(Clone, Serialize)]
pub struct Finding {
    /// The condition, as scripts name it.
    pub kind: Kind,
    /// Whether it is known to be wrong.
    pub level: Level,
    /// Names the outbox or the consumer, and its condition.
    pub summary: String,
    /// The cause, or the extent.
    pub detail: Option<String>,
    /// The next command.
    pub command: String,
}

impl Finding {
    /// Creates a finding without a detail. The level follows from `kind`.
    pub fn new(kind: Kind, summary: impl Into<String>, command: String) -> Self {
        let level = match kind {
            Kind::NotChecked
            | Kind::Unreachable
            | Kind::PublisherUnknown
            | Kind::UncheckedConsumer
            | Kind::UncheckedTopic
            | Kind::NotWatched
            | Kind::LagUnknown => Level::Unchecked,
            Kind::UnusedPartitions => Level::Notice,
            _ => Level::Problem,
        };
        Self { kind, level, summary: summary.into(), detail: None, command }
    }

    pub(super) fn because(self, detail: impl ToString) -> Self {
        Self { detail: Some(detail.to_string()), ..self }
    }
}
