//! Turns the samples into findings. The banner, the Health page and `brewctl status` all show this one list.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{
    Consumers, Outbox, State,
    group::{Consumer, Coverage},
};
use crate::problem::Problem;

/// The maximum number of outboxes that one finding names.
const MAX_NAMES: usize = 20;
const DOCTOR: &str = "brewctl doctor";
const DEAD_LETTERS: &str = "brewctl dlq list";

/// Whether something is known to be wrong.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// It is wrong.
    Problem,
    /// It could not be checked.
    Unchecked,
}

impl Level {
    /// The word that pages and commands show.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Unchecked => "unchecked",
        }
    }
}

/// Something that needs an operator's attention.
#[derive(Clone, Serialize)]
pub struct Finding {
    /// Whether it is known to be wrong.
    pub level: Level,
    /// Names the outbox or the consumer, and its condition.
    pub summary: String,
    /// The cause, or the extent.
    pub detail: Option<String>,
    /// The next command.
    pub command: String,
    /// The page that has the details.
    #[serde(skip)]
    pub(crate) path: &'static str,
}

impl Finding {
    pub(crate) fn problem(summary: String, command: impl Into<String>, path: &'static str) -> Self {
        Self { level: Level::Problem, summary, detail: None, command: command.into(), path }
    }

    pub(super) fn unchecked(
        summary: impl Into<String>,
        reason: impl ToString,
        command: impl Into<String>,
    ) -> Self {
        let detail = Some(reason.to_string());
        Self { level: Level::Unchecked, summary: summary.into(), detail, command: command.into(), path: "/" }
    }
}

/// The result is empty only if everything was read and is healthy.
pub(super) fn of_samples(
    outboxes: Result<&[Outbox], &Problem>,
    consumers: Result<&Consumers, &Problem>,
) -> Vec<Finding> {
    let mut findings = match outboxes {
        Ok(outboxes) => of_outboxes(outboxes),
        Err(problem) => vec![Finding::unchecked("outboxes not checked", problem, DOCTOR)],
    };
    match consumers {
        Ok(consumers) => findings.extend(of_consumers(consumers)),
        Err(problem) => findings.push(Finding::unchecked("consumers not checked", problem, DOCTOR)),
    }
    findings
}

fn of_outboxes(outboxes: &[Outbox]) -> Vec<Finding> {
    let mut by_state = BTreeMap::<State, Vec<&Outbox>>::new();
    outboxes.iter().for_each(|outbox| by_state.entry(outbox.state()).or_default().push(outbox));
    by_state.retain(|state, _| !state.is_healthy() && *state != State::FailedRows);

    let mut findings =
        Vec::from_iter(by_state.into_iter().map(|(state, outboxes)| of_state(state, &outboxes)));
    let rows = outboxes.iter().map(Outbox::failed_rows).sum();
    findings.extend(counted(rows, "failed row", "brewctl outbox parked"));
    findings
}

fn of_state(state: State, outboxes: &[&Outbox]) -> Finding {
    let describe = |outbox: &&Outbox| match &outbox.backlog {
        Ok(_) => outbox.name.clone(),
        Err(problem) => format!("{}: {problem}", outbox.name),
    };
    let subject = match outboxes {
        [outbox] => outbox.name.clone(),
        _ => format!("{} outboxes", outboxes.len()),
    };
    let detail = Vec::from_iter(outboxes.iter().take(MAX_NAMES).map(describe)).join("; ");

    Finding {
        level: if matches!(state, State::Unreachable | State::PublisherUnknown) {
            Level::Unchecked
        } else {
            Level::Problem
        },
        summary: format!("{subject}: {}", state.label()),
        detail: (detail != subject).then_some(detail),
        command: match state {
            State::Paused => "brewctl outbox resume",
            State::OverdueTimers => "brewctl outbox timers",
            _ => DOCTOR,
        }
        .to_owned(),
        path: match state {
            State::BrokenBridge | State::StoppedStream | State::Drift => "/health",
            State::OverdueTimers => "/timers",
            _ => "/",
        },
    }
}

fn of_consumers(consumers: &Consumers) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !consumers.problems.is_empty() {
        let reasons = Vec::from_iter(consumers.problems.iter().map(Problem::to_string));
        findings.push(Finding::unchecked("consumers not fully checked", reasons.join("; "), DOCTOR));
    }

    findings.extend(consumers.all.iter().flat_map(of_consumer));
    for name in consumers.newcomers.keys() {
        findings.push(Finding::problem(
            format!("{name}: new dead letters"),
            format!("{DEAD_LETTERS} --of {name}"),
            "/",
        ));
    }

    let letters: usize = consumers.dead_letters.iter().map(|list| list.total).sum();
    let duplicates: usize = consumers.all.iter().map(Consumer::duplicate_dead_letters).sum();
    findings.extend(counted(letters - duplicates, "dead letter", DEAD_LETTERS));
    findings.extend(consumers.shop_findings.iter().cloned());
    findings
}

fn of_consumer(consumer: &Consumer) -> Vec<Finding> {
    let name = &consumer.name;
    let status = format!("brewctl inbox status --of {name}");
    let mut findings = Vec::new();

    if consumer.is_stopped {
        let detail =
            format!("records wait, and its group has {} member(s); read its log", consumer.members.len());
        let finding = Finding::problem(format!("{name}: not consuming"), &status, "/");
        findings.push(Finding { detail: Some(detail), ..finding });
    }
    if consumer.missing > 0 {
        let finding = Finding::problem(
            format!("{name}: events missing from its inbox"),
            consumer.missing_command(),
            "/",
        );
        findings.push(Finding { detail: Some(format!("{} found", consumer.missing)), ..finding });
    }
    for warning in consumer.warnings() {
        findings.push(Finding::problem(format!("{name}: {warning}"), &status, "/failures"));
    }

    match &consumer.coverage {
        Coverage::Unchecked(why) => {
            findings.push(Finding::unchecked(format!("{name}: unchecked"), &why.reason, &why.command))
        }
        Coverage::Sampled => {
            let reason = "only a sample of its records is compared with its inbox";
            findings.push(Finding::unchecked(
                format!("{name}: not watched"),
                reason,
                consumer.watch_command(),
            ));
        }
        Coverage::Complete if consumer.lag.is_none() => {
            let reason =
                format!("the group {} has no readable offsets; read the consumer's log", consumer.group);
            findings.push(Finding::unchecked(format!("{name}: lag unknown"), reason, status));
        }
        Coverage::Complete => {}
    }
    findings
}

fn counted(count: usize, noun: &str, command: &str) -> Option<Finding> {
    let plural = if count == 1 { "" } else { "s" };
    (count > 0).then(|| Finding::problem(format!("{count} {noun}{plural}"), command, "/failures"))
}
