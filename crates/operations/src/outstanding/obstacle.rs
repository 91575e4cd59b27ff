//! Describes the reasons why an event is not applied yet, each with its advice.

use super::consumer::Consumer;
use crate::failures::{Cause, Failure};

/// A plain retry would repeat the effects of a handler that lacks `inbox_accept`.
pub const NO_PROOF_ADVICE: &str = "the handler must commit inbox_accept with this consumer's name and ce-id; a \
    retry can repeat its effects, so first read \"Events without proof\" in the runbook";
pub(super) const MAX_LISTED_FAILURES: usize = 10;

/// A reason why an event is not applied yet.
pub struct Obstacle {
    /// Names the event or the component, and the cause.
    pub text: String,
    /// Whether waiting cannot help.
    pub needs_operator: bool,
}

impl Obstacle {
    pub(super) fn passing(text: String) -> Self {
        Self { text, needs_operator: false }
    }

    pub(super) fn lasting(text: String) -> Self {
        Self { text, needs_operator: true }
    }

    pub(super) fn of_gap(Consumer { name, options, .. }: &Consumer<'_>, gap: &str) -> Self {
        Self::lasting(format!("{name}: gap in {gap}; see `brewctl inbox status{options}`"))
    }

    /// `command` lists the failures, and `options` select their database.
    pub(super) fn of_failure(owner: &str, failure: &Failure, command: &str, options: &str) -> Self {
        let Failure { state, topic, aggregate_id, attempts, reason, target, .. } = failure;
        let advice = match failure.cause {
            Cause::MissingTopic | Cause::InvalidTopic => {
                let id = &target.id;
                format!("create the topic, or run `brewctl outbox redrive {id} --to-topic TOPIC{options}`")
            }
            Cause::NoProof => NO_PROOF_ADVICE.to_owned(),
            _ => format!("see `brewctl {command}{options}`"),
        };
        Self {
            text: format!(
                "{owner}: an event of {aggregate_id} on {topic} is {state} after {attempts} attempt(s): {reason}; \
                 {advice}"
            ),
            needs_operator: *state != "retrying",
        }
    }
}
