//! `outbox-publisher doctor`: checks everything that publishing needs, and changes nothing.

mod exactly_once;
mod flow;
mod kafka;
mod postgres;
mod query;
mod report;
mod tables;

use std::{collections::BTreeSet, path::Path};

use outbox::shared::Schemas;

use crate::settings::{self, Settings, SourceSettings};
use report::Report;

/// Checks the settings, which come from `file` and the environment. Then checks the configured Postgres and Kafka
/// servers.
///
/// The topics of recent outbox rows are always checked. The `topics` argument lists additional topics to check. Prints
/// the result of each check, and returns the number of problems.
pub async fn doctor(file: Option<&Path>, topics: &[String], json: bool) -> usize {
    let mut report = Report::default();
    report.subject = "settings".to_owned();
    let loaded = settings::load_all(file).map_err(|error| error.to_string());
    match loaded.and_then(|all| all.base.validate().map(|()| all).map_err(|error| error.to_string())) {
        Err(why) => report.problem(why, "correct the settings file or the environment"),
        Ok(all) => {
            let settings = &all.base;
            report.ok("valid");
            let declared =
                all.topic_partitions.keys().filter(|name| !events::topic::ALL.contains(&name.as_str()));
            let mut topics = topics.iter().chain(declared).cloned().collect();
            for (name, source) in &settings.sources {
                report.subject = format!("sources.{name}");
                match source.is_pattern() {
                    true => check_tenants(settings, name, source, &mut topics, &mut report).await,
                    false => postgres::check(settings, source, &mut topics, &mut report).await,
                }
            }
            report.subject = "kafka".to_owned();
            kafka::check(&all, &topics, &mut report).await;
        }
    }
    report.print(json);
    report.problem_count()
}

/// Checks every outbox whose schema matches the source's pattern, such as `tenant_*`. Reports only warnings and
/// problems, followed by one summary line.
async fn check_tenants(
    settings: &Settings,
    name: &str,
    source: &SourceSettings,
    topics: &mut BTreeSet<String>,
    report: &mut Report,
) {
    let tenants = match source.expand(name, Schemas::WithOutbox).await {
        Ok(tenants) => tenants,
        Err(error) => return report.problem(telemetry::chain(&error), postgres::CONNECTION_FIX),
    };
    let mut healthy = 0;
    for (name, tenant) in &tenants {
        let before = report.problem_count();
        (report.subject, report.is_brief) = (format!("sources.{name}"), true);
        postgres::check(settings, tenant, topics, report).await;
        healthy += usize::from(report.problem_count() == before);
    }
    (report.subject, report.is_brief) = (format!("sources.{name}"), false);
    match tenants.len() {
        0 => report.warning("no schema that matches the pattern has an outbox", "outbox-publisher migrate"),
        all => report.ok(format_args!("{healthy} of {all} outboxes have no problem")),
    }
}
