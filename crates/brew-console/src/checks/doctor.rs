//! Runs `outbox-publisher doctor`, and parses its findings.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
};

use axum::http::StatusCode;
use outbox::internal::Finding;
use tokio::process::Command;

use crate::{
    monitor::Monitor,
    options::Options,
    problem::{Problem, Result},
};

const PROGRAM: &str = "outbox-publisher";

/// Checks the publisher's settings file, if there is one. Otherwise checks the console's outboxes and brokers with the
/// publisher's default settings. Returns the problems first, and then the warnings.
pub(super) async fn run(
    options: &Options,
    monitor: &Monitor,
    publisher_config: Option<&Path>,
) -> Result<Vec<Finding>> {
    let mut command = Command::new(program());
    command.args(["doctor", "--json"]).stdin(Stdio::null()).kill_on_drop(true).env_remove("BREW_CONFIG");
    // The publisher would reject the console's own settings as unknown.
    let removed: &[&str] = match publisher_config {
        Some(_) => &["BREW__AUTH__", "BREW__TLS__"],
        None => &["BREW__AUTH__", "BREW__TLS__", "BREW__SOURCES__", "BREW__KAFKA__BROKERS"],
    };
    let is_removed = |name: &OsString| removed.iter().any(|start| name.to_string_lossy().starts_with(start));
    for name in std::env::vars_os().map(|(name, _)| name).filter(is_removed) {
        command.env_remove(name);
    }
    let mut names = Vec::new();
    if let Some(path) = publisher_config {
        command.env("BREW_CONFIG", path);
    } else {
        command.env("BREW__KAFKA__BROKERS", &options.kafka.brokers);
        // An outbox's name can be invalid as a source's name, so the sources are numbered.
        for outbox in monitor.outboxes.get().await?.iter() {
            let url = monitor.databases().select(Some(&outbox.name), "outbox")?.url;
            command.env(format!("BREW__SOURCES__S{}__URL", names.len()), url);
            names.push(outbox.name.clone());
        }
    }
    let failed = |why: String| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("Cannot run {PROGRAM} doctor: {why}"))
    };
    let output = command.output().await.map_err(|error| failed(error.to_string()))?;
    let mut findings: Vec<Finding> =
        serde_json::from_slice(&output.stdout).map_err(|_| failed(output.status.to_string()))?;
    for finding in &mut findings {
        let number =
            finding.subject.strip_prefix("sources.s").and_then(|number| number.parse::<usize>().ok());
        if let Some(name) = number.and_then(|number| names.get(number)) {
            finding.subject.clone_from(name);
        }
    }
    findings.sort_by_key(|finding| finding.level);
    Ok(findings)
}

/// Every distribution of Brew installs the publisher beside `brewctl`. If it is not there, `PATH` is searched.
fn program() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    beside.ok().filter(|path| path.exists()).unwrap_or_else(|| PROGRAM.into())
}
