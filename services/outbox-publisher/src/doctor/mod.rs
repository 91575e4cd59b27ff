//! `doctor`: checks everything that publishing needs, and changes nothing.
//!
//! A check is a function that records its result in a `Report`. Call it from `run_checks` in `postgres.rs`, or from
//! `check` in `kafka.rs`.

mod abandoned;
mod connection_fix;
mod connections;
mod connector;
mod exactly_once;
mod flow;
mod kafka;
mod layouts;
mod names;
mod outboxes;
mod postgres;
mod query;
mod replication;
mod report;
mod tables;
mod watches;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures::future::join_all;
use outbox::admin::finding::{self, Finding, Level};

use crate::{
    progress::{self, PROGRESS_EVERY},
    settings::{IGNORED_BROKERS_FIX, Settings},
};
use connection_fix::connection_fix;
use outboxes::{Outbox, list_outboxes};
use postgres::{Checker, Results};
use report::Report;

/// The maximum number of outboxes that are checked at the same time. Each needs up to three connections.
const CHECKERS: usize = 4;
const SETTINGS_FIX: &str = "correct the settings file or the environment";

/// Check the settings, connections, schema, privileges, pooler, topics, ACLs and CDC setup.
///
/// Prints each problem with its fix, and exits with 1 if there is any problem. This command writes no record to
/// Kafka, so it cannot test Write ACLs itself. If the login can see a topic but not write to it, that is reported
/// only after Kafka has refused a publisher's write.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(id = "doctor")]
pub struct Args {
    /// Also check this topic, in addition to the topics of recent rows. Can be repeated.
    #[arg(long)]
    pub topic: Vec<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    pub json: bool,
}

/// Checks the result of [`Settings::load`], and then the Postgres and Kafka servers that it names. The topics of recent
/// rows are checked in addition to `topics`. With many outboxes, this calls `on_progress` from time to time.
pub async fn check(
    settings: Result<Settings, settings::Error>,
    topics: &[String],
    on_progress: impl Fn(String) + Sync,
) -> finding::Report {
    let mut report = Report::default();
    report.subject = "settings".to_owned();
    match settings {
        Err(error) => report.problem(error, SETTINGS_FIX),
        Ok(settings) if let Err(error) = settings.validate() => report.problem(error, SETTINGS_FIX),
        Ok(settings) => {
            report.ok("valid");
            if let Some(warning) = settings.ignored_brokers() {
                report.warning(warning, IGNORED_BROKERS_FIX);
            }
            check_servers(&settings, topics, &on_progress, &mut report).await;
        }
    }
    report.finish()
}

async fn check_servers(
    settings: &Settings,
    topics: &[String],
    on_progress: &(dyn Fn(String) + Sync),
    report: &mut Report,
) {
    let mut topics = topics.iter().cloned().collect();
    let stored = check_outboxes(settings, &mut topics, on_progress, report).await;
    // An unreachable database would only cost another timeout.
    if report.problem_count() == 0 {
        abandoned::check(settings, report).await;
    }

    report.subject = "kafka".to_owned();
    let existing_topics = kafka::check(settings, &topics, &stored, report).await;

    // The comparison needs both Postgres and Kafka.
    if report.problem_count() == 0 {
        for name in settings.connectors.keys() {
            report.subject = settings.subject(name);
            if let Err(error) = connector::check_records(settings, name, report).await {
                report.problem(telemetry::chain(&error), connection_fix(&error));
            }
        }
    }

    report.subject = "kafka".to_owned();
    kafka::check_replication(settings, &existing_topics, report).await;
}

/// Checks the database and the topics of the source `name`, and returns the problems.
pub(crate) async fn problems_of(settings: &Settings, name: &str) -> Vec<Finding> {
    let outbox = Outbox { name: name.to_owned(), source: settings.sources[name].clone(), pattern: None };
    let mut checker = Checker::new(settings);
    checker.check(&outbox).await;

    let mut results = checker.results;
    kafka::check(settings, &results.topics, &results.stored, &mut results.report).await;
    let mut findings = results.report.finish().findings;
    findings.retain(|finding| finding.level == Level::Problem);
    findings
}

/// Checks every outbox, and extends `topics` with the Kafka topics that they use. For the tenants of a pattern, reports
/// only warnings and problems, followed by one summary line. Returns what the outboxes have stored about Kafka.
async fn check_outboxes(
    settings: &Settings,
    topics: &mut BTreeSet<String>,
    on_progress: &(dyn Fn(String) + Sync),
    report: &mut Report,
) -> Vec<layouts::Stored> {
    let outboxes = list_outboxes(settings, report).await;
    let total = outboxes.len();
    let checked = AtomicUsize::new(0);
    let count = || progress::report("checked", checked.fetch_add(1, Relaxed) + 1, total, on_progress);
    // A few outboxes are checked one after the other.
    let parts = outboxes.chunks(total.div_ceil(CHECKERS).max(PROGRESS_EVERY));
    let checks: Vec<_> = parts.map(|part| check_each(settings, part, &count)).collect();

    let mut unhealthy = BTreeSet::new();
    let mut identities = Vec::new();
    let mut stored = Vec::new();
    for results in join_all(checks).await {
        report.append(results.report);
        topics.extend(results.topics);
        unhealthy.extend(results.unhealthy);
        identities.extend(results.identities);
        stored.extend(results.stored);
    }
    names::check_across_databases(settings, &identities, report);

    for name in settings.sources.keys() {
        let tenants: Vec<_> =
            outboxes.iter().filter(|outbox| outbox.pattern.as_ref() == Some(name)).collect();
        if !tenants.is_empty() {
            let healthy = tenants.iter().filter(|tenant| !unhealthy.contains(&tenant.name)).count();
            report.subject = settings.subject(name);
            report.ok(format_args!("{healthy} of {} outboxes have no problem", tenants.len()));
        }
    }
    stored
}

async fn check_each(settings: &Settings, outboxes: &[Outbox], on_checked: &(dyn Fn() + Sync)) -> Results {
    let mut checker = Checker::new(settings);
    for outbox in outboxes {
        checker.check(outbox).await;
        on_checked();
    }
    checker.results
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Inputs;

    /// The check runs in a task of its own, as in the console, so its future must be `Send`.
    #[tokio::test]
    async fn settings_that_cannot_be_loaded_are_a_finding() {
        let loaded = Settings::load(&Inputs { file: Some("/no/such.toml".into()), ..Inputs::default() });

        let report = tokio::spawn(check(loaded, &[], |_| ())).await.unwrap();

        assert_eq!(report.problem_count(), 1);
        assert!(report.findings[0].found.contains("/no/such.toml"), "{report:?}");
    }
}
