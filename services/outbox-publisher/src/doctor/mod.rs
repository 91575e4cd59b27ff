//! `outbox-publisher doctor`: checks everything that publishing needs, and changes nothing.

mod exactly_once;
mod flow;
mod kafka;
mod postgres;
mod tables;

use std::{fmt::Display, path::Path};

use serde::Serialize;

use crate::{output::say, publish, settings};

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// Publishing works as it is configured now.
    Warning,
    Problem,
}

#[derive(Serialize)]
struct Finding {
    level: Level,
    subject: String,
    found: String,
    fix: Option<String>,
}

#[derive(Default)]
struct Report {
    /// What the next findings are about.
    subject: String,
    findings: Vec<Finding>,
}

impl Report {
    fn ok(&mut self, found: impl Display) {
        self.findings.push(Finding {
            level: Level::Ok,
            subject: self.subject.clone(),
            found: found.to_string(),
            fix: None,
        });
    }

    fn add(&mut self, level: Level, found: impl Display, fix: impl Display) {
        self.findings.push(Finding {
            level,
            subject: self.subject.clone(),
            found: found.to_string(),
            fix: Some(fix.to_string()),
        });
    }
}

/// Checks the settings from `file` and the environment, and every server that they name. Also checks `topics`, beside
/// those of recent rows. Prints the findings, and returns the number of problems.
pub async fn doctor(file: Option<&Path>, topics: &[String], json: bool) -> usize {
    let mut report = Report { subject: "settings".to_owned(), ..Report::default() };
    let loaded = settings::load_all(file).map_err(|error| error.to_string());
    match loaded.and_then(|all| publish::check(&all.base).map(|()| all).map_err(|error| error.to_string())) {
        Err(why) => report.add(Level::Problem, why, "correct the settings file or the environment"),
        Ok(all) => {
            let settings = &all.base;
            report.ok("valid");
            let declared =
                all.topic_partitions.keys().filter(|name| !events::topic::ALL.contains(&name.as_str()));
            let mut topics = topics.iter().chain(declared).cloned().collect();
            for (name, source) in &settings.sources {
                report.subject = format!("sources.{name}");
                postgres::check(settings, source, &mut topics, &mut report).await;
            }
            report.subject = "kafka".to_owned();
            kafka::check(&all, &topics, &mut report).await;
        }
    }
    if json {
        say(format_args!("{:#}", serde_json::json!(report.findings)));
    } else {
        report.findings.iter().for_each(print);
    }
    report.findings.iter().filter(|finding| finding.level == Level::Problem).count()
}

fn print(Finding { level, subject, found, fix }: &Finding) {
    let label = match level {
        Level::Ok => "ok",
        Level::Warning => "warning",
        Level::Problem => "PROBLEM",
    };
    say(format_args!("{label:8} {subject}: {found}"));
    if let Some(fix) = fix {
        say(format_args!("{:8} fix: {fix}", ""));
    }
}

/// The first column of a query.
async fn texts(client: &tokio_postgres::Client, sql: &str) -> Result<Vec<String>, outbox::Error> {
    Ok(client.query_typed(sql, &[]).await?.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?)
}
