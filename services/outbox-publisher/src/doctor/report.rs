//! Collects the results of `doctor`'s checks. Each result is a pass, a warning or a problem.

use std::fmt::Display;

use outbox::{
    admin::finding::{self, Advice, Finding, Level},
    drift::Drift,
};

#[derive(Default)]
pub(super) struct Report {
    /// The subject of each new result, such as `kafka` or `sources.orders`.
    pub(super) subject: String,
    /// While this is set, checks that pass are not recorded.
    pub(super) is_brief: bool,
    /// Whether `doctor` has already timed out while waiting for a row to be published. After one timeout, it does not
    /// wait for the rows of other stuck outboxes.
    pub(super) has_waited: bool,
    recorded: finding::Report,
}

impl Report {
    /// Records a check that passed.
    pub(super) fn ok(&mut self, found: impl Display) {
        if !self.is_brief {
            self.push(Level::Ok, found, None);
        }
    }

    /// Records a warning and its fix. A warning does not make `doctor` fail, so use it only for a condition that does
    /// not prevent publishing.
    pub(super) fn warning(&mut self, found: impl Display, fix: impl Display) {
        self.push(Level::Warning, found, Some(fix.to_string().into()));
    }

    /// Records a problem and its fix. Any problem makes `doctor` exit with status 1.
    pub(super) fn problem(&mut self, found: impl Display, fix: impl Display) {
        self.push(Level::Problem, found, Some(fix.to_string().into()));
    }

    /// Records `drift` as a problem, or as a warning if it is harmless.
    pub(super) fn drift(&mut self, drift: &Drift) {
        match drift.is_harmless {
            true => self.warning(drift, &drift.fix),
            false => self.problem(drift, &drift.fix),
        }
    }

    /// Records a finding of another program under the current subject.
    pub(super) fn add(&mut self, finding: Finding) {
        self.push(finding.level, finding.found, finding.fix);
    }

    /// Appends the results of another report.
    pub(super) fn append(&mut self, other: Self) {
        self.recorded.findings.extend(other.recorded.findings);
    }

    fn push(&mut self, level: Level, found: impl Display, fix: Option<Advice>) {
        self.recorded.findings.push(Finding {
            level,
            subject: self.subject.clone(),
            found: found.to_string(),
            fix,
        });
    }

    pub(super) fn problem_count(&self) -> usize {
        self.recorded.problem_count()
    }

    pub(super) fn finish(self) -> finding::Report {
        self.recorded
    }
}
