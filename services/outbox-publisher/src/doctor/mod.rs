//! `outbox-publisher doctor`: checks everything that publishing needs, and changes nothing.

mod abandoned;
mod connection_fix;
mod connections;
mod connector;
mod exactly_once;
mod flow;
mod kafka;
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

use crate::{
    output::print_progress,
    settings::{Config, IGNORED_BROKERS_FIX},
};
use connection_fix::connection_fix;
use outboxes::{Outbox, list_outboxes};
use postgres::Checker;
use report::Report;

/// The maximum number of outboxes that are checked at the same time. Each needs up to three connections.
const CHECKERS: usize = 4;
/// Progress is printed after this many outboxes. Fewer than this number are checked one after the other.
const PROGRESS_EVERY: usize = 25;

/// Runs [`doctor`](crate::doctor()) on settings that the caller has loaded.
pub async fn check_all(loaded: Result<Config, settings::Error>, topics: &[String], json: bool) -> usize {
    let mut report = Report::default();
    report.subject = "settings".to_owned();
    let loaded = loaded.map_err(|error| error.to_string());
    match loaded.and_then(|all| all.shared_options().map(|_| all).map_err(|error| error.to_string())) {
        Err(why) => report.problem(why, "correct the settings file or the environment"),
        Ok(all) => {
            report.ok("valid");
            if let Some(warning) = all.base.ignored_brokers() {
                report.warning(warning, IGNORED_BROKERS_FIX);
            }
            let declared =
                all.topic_partitions.keys().filter(|name| !events::topic::ALL.contains(&name.as_str()));
            let mut topics = topics.iter().chain(declared).cloned().collect();
            check_outboxes(&all, &mut topics, &mut report).await;
            // An unreachable database would only cost another timeout.
            if report.problem_count() == 0 {
                abandoned::check(&all.base, &mut report).await;
            }
            report.subject = "kafka".to_owned();
            kafka::check(&all, &topics, &mut report).await;
            // The comparison needs both Postgres and Kafka.
            if report.problem_count() == 0 {
                for name in all.connectors.keys() {
                    report.subject = format!("sources.{name}");
                    if let Err(error) = connector::check_records(&all, name, &mut report).await {
                        report.problem(telemetry::chain(&error), connection_fix(&error));
                    }
                }
            }
        }
    }
    report.print(json);
    report.problem_count()
}

/// Checks the database and the topics of the source `name`, and returns each problem with its fix.
pub(crate) async fn problems_of(all: &Config, name: &str) -> Vec<String> {
    let outbox = Outbox { name: name.to_owned(), source: all.base.sources[name].clone(), pattern: None };
    let mut checker = Checker::new(all);
    checker.check(&outbox).await;

    let mut results = checker.finish();
    kafka::check(all, &results.topics, &mut results.report).await;
    results.report.into_problems()
}

/// Checks every outbox, and extends `topics` with the Kafka topics that they use. For the tenants of a pattern, reports
/// only warnings and problems, followed by one summary line.
async fn check_outboxes(all: &Config, topics: &mut BTreeSet<String>, report: &mut Report) {
    let settings = &all.base;
    let outboxes = list_outboxes(settings, report).await;
    let total = outboxes.len();
    let checked = AtomicUsize::new(0);
    let check_part = async |part: &[Outbox]| {
        let mut checker = Checker::new(all);
        for outbox in part {
            checker.check(outbox).await;
            let count = checked.fetch_add(1, Relaxed) + 1;
            if count.is_multiple_of(PROGRESS_EVERY) {
                print_progress(format_args!("checked {count} of {total} outboxes"));
            }
        }
        checker.finish()
    };
    let parts = outboxes.chunks(total.div_ceil(CHECKERS).max(PROGRESS_EVERY));
    let mut unhealthy = BTreeSet::new();
    let mut identities = Vec::new();
    for results in join_all(parts.map(check_part)).await {
        report.append(results.report);
        topics.extend(results.topics);
        unhealthy.extend(results.unhealthy);
        identities.extend(results.identities);
    }
    names::check_across_databases(&identities, report);

    for name in settings.sources.keys() {
        let tenants: Vec<_> =
            outboxes.iter().filter(|outbox| outbox.pattern.as_ref() == Some(name)).collect();
        if !tenants.is_empty() {
            let healthy = tenants.iter().filter(|tenant| !unhealthy.contains(&tenant.name)).count();
            report.subject = format!("sources.{name}");
            report.ok(format_args!("{healthy} of {} outboxes have no problem", tenants.len()));
        }
    }
}
