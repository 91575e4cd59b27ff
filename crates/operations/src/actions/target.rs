//! What an action does, to which event, and with which result.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What to do with the targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Retry a parked or retrying row, or send a dead letter back to its topic.
    Redrive,
    /// Give up on a parked or retrying row, or on a dead letter.
    Discard,
    /// Send a published row again.
    Republish,
}

/// Where a target is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// In an outbox.
    Row,
    /// In a dead letter topic.
    DeadLetter,
    /// In a receiver's database. The source is that database's name, and the id is the waiting event's.
    WaitingEvent,
}

/// One outbox row or dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// Whether this is a row or a dead letter.
    pub kind: Kind,
    /// The name of the outbox or of the dead letter topic.
    pub source: String,
    /// The outbox id, or the dead letter's position as `partition:offset`.
    pub id: String,
}

impl Target {
    /// Creates a target. [`perform`](super::perform) checks its values.
    pub fn new(kind: Kind, source: &str, id: impl ToString) -> Self {
        Self { kind, source: source.to_owned(), id: id.to_string() }
    }
}

/// What an action does to one target.
#[derive(Serialize, ToSchema)]
pub struct Outcome {
    /// The target.
    pub target: Target,
    /// False if the action does not apply to the target. After a dry run, true means that the target would change.
    pub changed: bool,
    /// The consequence for the event, or the reason why it is left alone.
    pub effect: String,
}

/// Builds a target's outcome. `effect` is `Ok` with the consequence, or `Err` with the reason why nothing changes.
pub(crate) fn outcome(target: Target, effect: Result<String, &str>) -> Outcome {
    Outcome { target, changed: effect.is_ok(), effect: effect.unwrap_or_else(str::to_owned) }
}
