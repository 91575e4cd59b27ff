//! `brewctl outbox verify`, which checks that every published row is in Kafka.

use std::{
    process::ExitCode,
    time::{Duration, SystemTime},
};

use humantime::format_rfc3339_micros;
use operations::{
    timestamp,
    verify::outbox::{Report, Window, verify},
};
use telemetry::output::{line, note, printable};

use super::selector::OutboxSelector;

/// The text output lists at most this many missing rows, and at most this many out-of-order rows.
const LISTED: usize = 20;
/// If more rows than this are missing, the suggested `republish` command selects a time range and lists no ids.
const MAX_IDS: u64 = 5_000;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Only rows published at or after this time: 2026-03-01T12:00:00Z, or an age such as 2h.
    #[arg(long, value_parser = timestamp::parse)]
    since: Option<SystemTime>,
    /// Only rows published before this time.
    #[arg(long, value_parser = timestamp::parse)]
    until: Option<SystemTime>,
    /// Only rows for this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let report = match check(&args).await {
        Ok(report) => report,
        Err(error) => {
            note(format_args!("error: {error:#}"));
            return Ok(ExitCode::from(2));
        }
    };
    let republish = republish_command(&args, &report);
    let repair = repair_command(&args, &report);
    if args.json {
        let mut json = serde_json::to_value(&report)?;
        json["republish"] = republish.into();
        json["repair"] = repair.into();
        line(format_args!("{json:#}"));
    } else {
        show(&report, republish);
        if let Some(command) = repair {
            let stale = report.stale;
            line(format_args!(
                "\n{stale} key(s) of compacted topics end on an old event. To repair that, run:"
            ));
            line(format_args!("  {command}"));
        }
    }
    Ok(ExitCode::from(match report {
        Report { missing: 1.., .. } | Report { stale: 1.., .. } => 1,
        Report { verified: 0, not_checked: 1.., .. } => 2,
        _ => 0,
    }))
}

async fn check(args: &Args) -> anyhow::Result<Report> {
    if let Some((since, until)) = args.since.zip(args.until) {
        anyhow::ensure!(since < until, "--since must be earlier than --until");
    }
    let window = Window { topic: args.topic.clone(), since: args.since, until: args.until };
    Ok(verify(&mut args.selector.open().await?, &args.selector.kafka().await?, &window).await?)
}

fn republish_command(args: &Args, report: &Report) -> Option<String> {
    let (first, last) = report.missing_between?;
    let ids: Vec<String> = report.missing_rows.iter().map(|row| row.outbox_id.to_string()).collect();
    let words = [
        Some("brewctl outbox republish".to_owned()),
        Some(args.selector.option()).filter(|option| !option.is_empty()),
        args.topic.as_ref().map(|topic| format!("--topic {topic}")),
        Some(format!("--since {}", format_rfc3339_micros(first))),
        Some(format!("--until {}", format_rfc3339_micros(last + Duration::from_micros(1)))),
        (report.missing <= MAX_IDS).then(|| format!("--id {}", ids.join(","))),
        Some("--why missing-from-kafka".to_owned()),
    ];
    Some(words.into_iter().flatten().collect::<Vec<_>>().join(" "))
}

fn repair_command(args: &Args, report: &Report) -> Option<String> {
    let ids: Vec<String> = report.stale_rows.iter().take(MAX_IDS as usize).map(i64::to_string).collect();
    let command =
        format!("brewctl outbox republish --id {} --why stale-key {}", ids.join(","), args.selector.option());
    (!ids.is_empty()).then(|| command.trim_end().to_owned())
}

fn show(report: &Report, republish: Option<String>) {
    line(format_args!("verified     {}", report.verified));
    line(format_args!("missing      {}", report.missing));
    for row in report.missing_rows.iter().take(LISTED) {
        let (id, event, aggregate, topic) = (row.outbox_id, row.event_id, &row.aggregate_id, &row.topic);
        let problem = if row.differs { "has another key or value" } else { "is not" };
        line(printable(&format!("  row {id} of {aggregate}: event {event} {problem} in {topic}")));
    }
    line(format_args!("not checked  {}", report.not_checked));
    for (rows, why) in [
        (report.removed_by_kafka, "may have expired or been compacted"),
        (report.marked_before_adoption, "were marked before the adoption"),
    ] {
        if rows > 0 {
            line(format_args!("  {rows} {why}"));
        }
    }
    line(format_args!("inversions   {}", report.inversions));
    for row in report.inverted_rows.iter().take(LISTED) {
        let (id, newer) = (row.outbox_id, row.after);
        match row.moved {
            true => line(format_args!(
                "  row {id} is in another partition than row {newer}, which can overtake it"
            )),
            false => line(format_args!("  row {id} first appears after row {newer}")),
        }
    }
    if report.moved > 0 {
        line("  a key has changed its partition without `brewctl outbox repartition`");
    }
    if report.inversions > report.moved {
        line(
            "  skip-head, republishing a lost event, and writers that do not lock their aggregate cause these",
        );
    }
    if report.verified + report.missing + report.not_checked == 0 {
        line("\nNo published row matches, so nothing was checked.");
    }
    if report.missing.max(report.inversions) > LISTED as u64 {
        line("\nUse --json to list up to 10,000 rows.");
    }
    if let Some(command) = republish {
        let also = if report.missing > MAX_IDS { ", and all others of that time," } else { "" };
        line(format_args!("\nTo send the missing events{also} again, run:\n  {command}"));
    }
}
