//! Turns the samples into findings. The banner, the Health page and `brewctl status` all show this one list.
//!
//! A finding's command only reads. It shows the cause, and offers any command that changes something.

use std::collections::BTreeMap;

use outbox::shell_word;

use super::{
    Backlog, Consumers, Finding, Kind, Outbox, State,
    group::{Consumer, Coverage, Doubt},
};
use crate::{
    Database, Databases,
    advice::{Advisor, unknown_url_word},
    timed::ReadError,
};

/// The maximum number of outboxes that one finding names.
const MAX_NAMES: usize = 20;

/// Turns samples into findings.
pub struct Judge<'a> {
    /// Builds the options of the advised commands.
    pub advisor: &'a Advisor,
    /// The sampled databases.
    pub databases: &'a Databases,
}

impl Judge<'_> {
    /// The result is empty only if everything was read and is healthy.
    pub fn samples(
        &self,
        outboxes: Result<&[Outbox], &ReadError>,
        consumers: Result<&Consumers, &ReadError>,
    ) -> Vec<Finding> {
        let mut findings = match outboxes {
            Ok(outboxes) => self.outboxes(outboxes),
            Err(problem) => vec![self.not_checked("outboxes", problem)],
        };
        match consumers {
            Ok(consumers) => findings.extend(self.consumers(consumers)),
            Err(problem) => findings.push(self.not_checked("consumers", problem)),
        }
        findings
    }

    pub(super) fn not_checked(&self, subject: &str, reason: impl ToString) -> Finding {
        Finding::new(Kind::NotChecked, format!("{subject} not checked"), self.doctor()).because(reason)
    }

    fn doctor(&self) -> String {
        let options = self.databases.all().first().map(|database| self.advisor.for_outbox(database));
        format!("brewctl doctor{}", options.unwrap_or_default())
    }

    fn outboxes(&self, outboxes: &[Outbox]) -> Vec<Finding> {
        let mut by_state = BTreeMap::<State, Vec<&Outbox>>::new();
        outboxes.iter().for_each(|outbox| by_state.entry(outbox.state()).or_default().push(outbox));
        let mut findings =
            Vec::from_iter(by_state.into_iter().filter_map(|(state, outboxes)| self.state(state, &outboxes)));

        if let Some(first) = outboxes.iter().find(|outbox| outbox.failed_rows() > 0) {
            let summary = counted(outboxes.iter().map(Outbox::failed_rows).sum(), "failed row");
            let command = format!("brewctl outbox parked{}", self.advisor.for_outbox(&first.database));
            findings.push(Finding::new(Kind::FailedRows, summary, command));
        }
        if let Some(first) =
            outboxes.iter().find(|one| one.backlog.as_ref().is_ok_and(|one| one.kafka.is_none()))
        {
            let reason =
                format!("{}: this login needs SELECT on outbox_control and outbox_topics", first.name);
            findings.push(self.not_checked("cluster and topics", reason));
        }
        findings
    }

    /// The command selects the first of `outboxes`.
    fn state(&self, state: State, outboxes: &[&Outbox]) -> Option<Finding> {
        let kind = state.kind()?;
        let first = outboxes.first()?;
        let command = match state {
            // `doctor` refuses --url if variables name a publisher's sources.
            State::Unreachable if !self.advisor.is_source(&first.database) => "outbox status",
            State::Paused | State::NoPublisher | State::Behind | State::PublisherUnknown => "outbox status",
            State::UnfinishedRepartition | State::RetainedWal | State::FullNotifyQueue => "outbox status",
            State::OverdueTimers => "outbox timers",
            _ => "doctor",
        };
        let command = format!("brewctl {command}{}", self.advisor.for_outbox(&first.database));

        let subject = match outboxes {
            [outbox] => outbox.name.clone(),
            _ => format!("{} outboxes", outboxes.len()),
        };
        let describe = |outbox: &&Outbox| match &outbox.backlog {
            Ok(Backlog { foreign_cluster: Some(report), .. }) if state == State::ForeignCluster => {
                format!("{}: a publisher reports: {report}", outbox.name)
            }
            Ok(_) => outbox.name.clone(),
            Err(problem) => format!("{}: {problem}", outbox.name),
        };
        let detail = Vec::from_iter(outboxes.iter().take(MAX_NAMES).map(describe)).join("; ");

        let finding = Finding::new(kind, format!("{subject}: {}", state.label()), command);
        Some(if detail == subject { finding } else { finding.because(detail) })
    }

    fn consumers(&self, consumers: &Consumers) -> Vec<Finding> {
        let mut findings = consumers.layout_findings.clone();
        findings.extend(consumers.layout_problem.iter().map(|problem| self.not_checked("topics", problem)));
        if !consumers.problems.is_empty() {
            let reasons = Vec::from_iter(consumers.problems.iter().map(ReadError::to_string)).join("; ");
            let inbox_status = |inbox| format!("brewctl inbox status{}", self.advisor.for_inbox(inbox));
            let command = consumers.unread.as_ref().map_or_else(|| self.doctor(), inbox_status);
            findings.push(
                Finding::new(Kind::NotChecked, "consumers not fully checked", command).because(reasons),
            );
        }

        findings.extend(consumers.all.iter().flat_map(of_consumer));
        for name in consumers.newcomers.keys() {
            let options = self.for_newcomer(name, consumers.empty_inbox.as_ref());
            let command = format!("brewctl dlq list --of {}{options}", shell_word(name));
            findings.push(Finding::new(Kind::NewDeadLetters, format!("{name}: new dead letters"), command));
        }

        let letters: usize = consumers.dead_letters.iter().map(|list| list.total).sum();
        let duplicates: usize = consumers.all.iter().map(Consumer::duplicate_dead_letters).sum();
        if letters > duplicates {
            let first = consumers.all.iter().find(|consumer| consumer.other_dead_letters() > Some(0));
            let options = first.map_or_else(|| self.advisor.shared(), |consumer| consumer.options.clone());
            let summary = counted(letters - duplicates, "dead letter");
            findings.push(Finding::new(Kind::DeadLetters, summary, format!("brewctl dlq list{options}")));
        }
        findings.extend(consumers.shop_findings.iter().cloned());
        findings
    }

    /// No inbox has a row of the consumer `name`, so its database can only be presumed.
    fn for_newcomer(&self, name: &str, empty_inbox: Option<&Database>) -> String {
        match (empty_inbox, self.databases.all()) {
            (Some(inbox), _) | (None, [inbox]) => self.advisor.for_inbox(inbox),
            _ => format!("{} --url {}", self.advisor.shared(), unknown_url_word(name)),
        }
    }
}

fn of_consumer(consumer: &Consumer) -> Vec<Finding> {
    let finding = |kind, label: &str| {
        Finding::new(kind, format!("{}: {label}", consumer.name), consumer.command("inbox status"))
    };
    let mut findings = Vec::new();

    if consumer.is_stopped && consumer.stop_reason.is_none() {
        let detail = format!("records are unread, and its group has {} member(s)", consumer.members.len());
        findings.push(finding(Kind::NotConsuming, "not consuming").because(detail));
    }
    if consumer.missing > 0 {
        let missing = finding(Kind::MissingEvents, "events missing from its inbox");
        let missing = missing.because(format!("{} found", consumer.missing));
        findings.push(Finding { command: consumer.missing_command(), ..missing });
    }
    findings.extend(consumer.warnings().into_iter().map(|warning| finding(warning.kind, warning.label)));

    match &consumer.doubt {
        Some(Doubt::UnreadTopic(topic)) => {
            let detail = format!("{topic} has unread records, and no member reads it");
            findings.push(finding(Kind::UnreadTopic, "unread topic").because(detail));
        }
        Some(Doubt::Lag(reason)) => findings.push(finding(Kind::LagUnknown, "lag unknown").because(reason)),
        None => {}
    }

    match &consumer.coverage {
        Coverage::Unchecked { reason, command } => {
            let unchecked = finding(Kind::UncheckedConsumer, "unchecked").because(reason);
            findings.push(Finding { command: consumer.command(command), ..unchecked });
        }
        Coverage::Sampled => {
            let reason = "only a sample of its records is compared with its inbox";
            findings.push(finding(Kind::NotWatched, "not watched").because(reason));
        }
        Coverage::Complete if consumer.lag.is_none() => {
            let reason = format!("the group {} has no readable offsets", consumer.group);
            findings.push(finding(Kind::LagUnknown, "lag unknown").because(reason));
        }
        Coverage::Complete => {}
    }
    findings
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
