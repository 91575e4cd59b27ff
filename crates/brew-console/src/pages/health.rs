//! The Health page, which shows the findings, the bridges, and the results of `doctor` and `outbox verify`.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use askama::Template;
use axum::{
    Form,
    http::StatusCode,
    response::{Redirect, Response},
};
use operations::{
    Database,
    status::{self, Outbox},
    timed::ReadError,
    verify::outbox::Report,
};
use outbox::{
    admin::finding::{Finding, Level},
    bridge,
};
use serde::Deserialize;

use super::{Attention, Frame, Rendered, clock, encoded, grouped, html, polled};
use crate::{
    checks::Progress,
    problem::{Problem, Result},
    state::App,
};

/// Opening the page runs `doctor` again if its findings are older than this.
const DOCTOR_MAX_AGE: Duration = Duration::from_secs(30);
/// The maximum number of unhealthy outboxes, and of missing rows, that are listed.
const SHOWN: usize = 20;

#[derive(Template)]
#[template(path = "health.html")]
struct Page {
    frame: Frame,
    results: Results,
}

#[derive(Template)]
#[template(path = "health_live.html")]
struct Results {
    findings: Vec<status::Finding>,
    outboxes: std::result::Result<Arc<Vec<Outbox>>, ReadError>,
    doctor: Progress<(), Vec<Finding>>,
    verify: Progress<Database, Report>,
}

impl Results {
    async fn read(console: App) -> Result<Self> {
        let outboxes = console.monitor.outboxes.get().await;
        let findings = Attention::of(&console).findings;
        let checks = &console.checks;
        Ok(Self { findings, outboxes, doctor: checks.doctor.progress(), verify: checks.verify.progress() })
    }
}

pub(crate) async fn page(console: App) -> Rendered {
    let doctor = &console.checks.doctor;
    if !doctor.progress().last.is_some_and(|last| last.at.elapsed().is_ok_and(|age| age < DOCTOR_MAX_AGE)) {
        doctor.start(());
    }
    let results = Results::read(console.clone()).await?;
    html(Page { frame: Frame::new(&console, "Health"), results })
}

pub(crate) async fn events(console: App) -> Result<Response> {
    polled(console, |console, pool| async { (Results::read(console).await, pool) })
}

#[derive(Deserialize)]
pub(crate) struct VerifyForm {
    source: String,
}

pub(crate) async fn verify(console: App, form: Form<VerifyForm>) -> Result<Redirect> {
    match console.checks.verify.start(console.options.databases().select(Some(&form.source), "source")?) {
        true => Ok(Redirect::to("/health#verify")),
        false => {
            Err(Problem::new(StatusCode::CONFLICT, "another outbox is being verified; wait for its result"))
        }
    }
}

/// The unhealthy outboxes, with the worst first.
fn unhealthy(outboxes: &[Outbox]) -> Vec<&Outbox> {
    let mut found: Vec<_> = outboxes.iter().filter(|outbox| !outbox.state().is_healthy()).collect();
    found.sort_by_key(|outbox| outbox.state());
    found
}

/// Each known bridge with the name of its outbox. Broken bridges are listed first.
fn bridges(outboxes: &[Outbox]) -> Vec<(&str, &bridge::Status)> {
    let mut found = Vec::new();
    for Outbox { name, backlog, .. } in outboxes {
        found.extend(
            backlog.iter().flat_map(|backlog| &backlog.bridges).map(|bridge| (name.as_str(), bridge)),
        );
    }
    found.sort_by_key(|(_, bridge)| bridge.problem.is_none());
    found
}

/// The problems and warnings, and then the checks that passed.
fn split(findings: &[Finding]) -> (&[Finding], &[Finding]) {
    findings.split_at(findings.partition_point(|finding| finding.level != Level::Ok))
}

fn verdict(report: &Report) -> &'static str {
    match report {
        Report { missing: 1.., .. } => "events missing",
        Report { inversions: 1.., .. } => "out of order",
        Report { verified: 0, .. } => "nothing checked",
        Report { not_checked: 1.., .. } => "partly checked",
        _ => "verified",
    }
}

fn time(at: &SystemTime) -> String {
    clock(&humantime::format_rfc3339_seconds(*at).to_string())
}
