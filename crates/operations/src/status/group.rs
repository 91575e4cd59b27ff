//! One consumer's latest figures.

use std::collections::BTreeMap;

use inbox::{changes::StopReason, status::ConsumerStatus, watches::Watch};

use super::{History, Kind};
use crate::consumers::Stop;

/// The limit of the alert `ConsumerIsBehind`, for each topic.
const BEHIND_RECORDS: i64 = 10_000;

/// How thoroughly a consumer is checked for missing events.
#[derive(Clone, Default)]
pub(super) enum Coverage {
    /// It is watched, or stores its offsets in its database.
    #[default]
    Complete,
    /// `losses.rs` compares some of its records.
    Sampled,
    Unchecked {
        reason: String,
        /// The subcommand of `brewctl` that shows the cause.
        command: &'static str,
    },
}

/// Why records that wait for a consumer may or may not mean that it has stopped.
#[derive(Clone)]
pub enum Doubt {
    /// A release may have dropped this topic on purpose.
    UnreadTopic(String),
    /// Why the lag is uncertain.
    Lag(String),
}

/// A condition that needs an operator's attention.
pub struct Warning {
    pub(super) kind: Kind,
    /// The word that pages show.
    pub label: &'static str,
}

/// One sample of a consumer.
#[derive(Clone, Default)]
pub struct Consumer {
    /// Its name in the inbox.
    pub name: String,
    /// The name of its Kafka consumer group. Only a watch can give it another name than the consumer's.
    pub(super) group: String,
    /// The options with which `brewctl` selects this consumer and its database.
    pub(super) options: String,
    pub(super) watch: Option<Watch>,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// The number of unread records. It is `None` if the topics are unknown, or if they have records and the
    /// group has committed no offset and is not known to be one of Brew's own.
    pub lag: Option<i64>,
    /// The lag of each topic. It is empty if the lag is unknown.
    pub lag_by_topic: BTreeMap<String, i64>,
    /// The group's members, unless it is rebalancing.
    pub members: Vec<String>,
    /// The number of known events that the group has passed, and that the inbox lacks.
    pub missing: usize,
    pub(super) coverage: Coverage,
    /// Whether Kafka has refused the last request about the group, so that its figures are unknown.
    pub is_refused: bool,
    /// The lag in the last hour.
    pub lag_history: History,
    /// Whether records are waiting, and the consumer is either stuck or not running.
    pub is_stopped: bool,
    /// The replay or the rename because of which it must not consume.
    pub stop_reason: Option<StopReason>,
    /// Why `is_stopped` may be wrong.
    pub doubt: Option<Doubt>,
    /// `None` if the consumer has no dead letter topic, or if one could not be read.
    pub dead_letters: Option<usize>,
    /// The events that it has applied since its start. The console reads this from the consumer's metrics.
    pub applied: Option<i64>,
    /// The duplicates that it has skipped since its start, also from its metrics.
    pub skipped: Option<i64>,
    /// By the name of the database. An unreadable inbox has no entry.
    pub statuses: BTreeMap<String, ConsumerStatus>,
}

impl Consumer {
    /// Why the consumer is not checked for missing events.
    pub fn unchecked_reason(&self) -> Option<&str> {
        match &self.coverage {
            Coverage::Unchecked { reason, .. } => Some(reason),
            Coverage::Complete | Coverage::Sampled => None,
        }
    }

    pub(super) fn set_unchecked(&mut self, reason: impl Into<String>) {
        self.coverage = Coverage::Unchecked { reason: reason.into(), command: "inbox status" };
    }

    pub(super) fn set_uncompared(&mut self, reason: &str) {
        self.coverage = Coverage::Unchecked { reason: reason.to_owned(), command: "inbox verify" };
    }

    /// Returns `None` if a zero would be a guess.
    pub fn known_missing(&self) -> Option<usize> {
        (self.missing > 0 || self.unchecked_reason().is_none()).then_some(self.missing)
    }

    /// The events that wait in the consumer's databases. Returns `None` if it has no state there.
    pub fn waiting(&self) -> Option<i64> {
        let own_client = self.watch.is_some() || matches!(self.coverage, Coverage::Sampled);
        self.statuses
            .values()
            .map(ConsumerStatus::waiting)
            .reduce(|sum, count| sum + count)
            .or(own_client.then_some(0))
    }

    pub(super) fn command(&self, subcommand: &str) -> String {
        format!("brewctl {subcommand}{}", self.options)
    }

    /// The command that lists the missing events.
    pub fn missing_command(&self) -> String {
        self.command(match self.watch {
            Some(_) if self.dead_letters >= Some(self.missing) => "dlq list",
            Some(_) => "inbox status",
            None => "inbox verify",
        })
    }

    /// Whether the Pipeline page must show this consumer first.
    pub fn is_broken(&self) -> bool {
        let has_losses = self.missing > 0 || self.dead_letters > Some(0);
        self.is_stopped || has_losses || self.doubt.is_some() || !self.warnings().is_empty()
    }

    /// The dead letters that are already counted as waiting events.
    pub(super) fn duplicate_dead_letters(&self) -> usize {
        let waiting: i64 = self.statuses.values().map(|status| status.with_dead_letter).sum();
        self.dead_letters.unwrap_or_default().min(waiting as usize)
    }

    /// The dead letters that are not also waiting events.
    pub fn other_dead_letters(&self) -> Option<usize> {
        Some(self.dead_letters? - self.duplicate_dead_letters())
    }

    /// The conditions that need an operator's attention.
    pub fn warnings(&self) -> Vec<Warning> {
        let any = |applies: fn(&ConsumerStatus) -> bool| self.statuses.values().any(applies);
        let warning = |applies: bool, kind, label| applies.then_some(Warning { kind, label });
        let is_behind = self.lag_by_topic.values().any(|lag| *lag > BEHIND_RECORDS);
        let is_retrying = any(|status| status.retrying > 0 || !status.held_offsets.is_empty());
        let has_old_event = any(|status| status.has_old_event() && status.parked + status.retrying == 0);

        let warnings = [
            warning(any(|status| !status.gaps.is_empty()), Kind::ConsumerGap, "gap"),
            warning(any(|status| status.is_paused), Kind::ConsumerPaused, "paused"),
            warning(any(|status| status.needing_an_operator() > 0), Kind::ParkedEvents, "parked events"),
            warning(is_retrying, Kind::RetryingEvents, "retrying events"),
            warning(has_old_event, Kind::OldWaitingEvents, "old waiting events"),
            warning(is_behind, Kind::ConsumerBehind, "behind"),
            warning(any(|status| status.pruning_problem.is_some()), Kind::UnprunedInbox, "unpruned inbox"),
        ];
        let label = self.stop_reason.as_ref().map(|reason| Stop::new(reason, "").label);
        let change = label.map(|label| Warning { kind: Kind::UnfinishedChange, label });
        change.into_iter().chain(warnings.into_iter().flatten()).collect()
    }
}
