//! `brewctl status`, which prints everything that needs attention.

use std::process::ExitCode;

use operations::status::{Finding, Report, check_once};
use telemetry::output::{line, note, printable, verdict};

use crate::outbox::selector::PipelineSelector;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: PipelineSelector,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let databases = args.selector.monitored().await?;
    let kafka = args.selector.target().kafka_for(&databases)?;
    let advisor = args.selector.advisor().await;
    let report =
        check_once(&databases, &kafka, &advisor, || note("waiting to see whether the backlogs move ..."))
            .await;

    if args.json {
        line(serde_json::to_string_pretty(&report)?);
    } else {
        show(&report);
    }
    Ok(if report.passes() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(report @ Report { outboxes, consumers, findings }: &Report) {
    for Finding { level, summary, detail, command, .. } in findings {
        line(printable(&format!("{:<10} {summary}", level.label())));
        detail.iter().for_each(|detail| line(printable(&format!("{:<10} {detail}", ""))));
        line(printable(&format!("{:<10} next: {command}", "")));
    }

    let result = match findings.len() {
        0 => "nothing needs attention".to_owned(),
        count => format!("{count} finding(s)"),
    };
    let summary = format!("{} outbox(es), {} consumer(s): {result}", outboxes.len(), consumers.len());
    line(verdict(&summary, report.passes()));
}
