//! `brewctl outbox verify`, which checks that every published row is in Kafka.

use std::{
    process::ExitCode,
    time::{Duration, SystemTime},
};

use humantime::format_rfc3339_micros;
use operations::{
    Database,
    pruning::republish_objection,
    timestamp,
    verify::outbox::{Report, Window, verify},
};
use outbox::admin::Selection;
use telemetry::output::{line, note, printable};

use super::{conflicts, selector::OutboxSelector};
use crate::offer::offer;

/// The text output lists at most this many examples of each kind of problem.
const LISTED: usize = 20;
/// If more rows than this are missing, the suggested `republish` command selects a time range and lists no ids.
const MAX_IDS: usize = 5_000;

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
    Ok(check(&args).await.unwrap_or_else(|error| {
        note(format_args!("error: {error:#}"));
        ExitCode::from(2)
    }))
}

async fn check(args: &Args) -> anyhow::Result<ExitCode> {
    if let Some((since, until)) = args.since.zip(args.until) {
        anyhow::ensure!(since < until, "--since must be earlier than --until");
    }
    let window = Window { topic: args.topic.clone(), since: args.since, until: args.until };
    let database = args.selector.one().await?;
    let report = verify(&mut database.open_outbox().await?, &args.selector.kafka().await?, &window).await?;

    let republish =
        Republish::advise(args, &database, missing_rows(args, &report), "missing-from-kafka").await?;
    let repair = Republish::advise(args, &database, stale_rows(&report), "stale-key").await?;
    if args.json {
        let mut json = serde_json::to_value(&report)?;
        json["republish"] = republish.map(|advice| advice.command).into();
        json["repair"] = repair.map(|advice| advice.command).into();
        line(format_args!("{json:#}"));
    } else {
        show(&report);
        if let Some(advice) = republish {
            let also = if report.missing > MAX_IDS as u64 { ", and all others of that time," } else { "" };
            advice.show(&format!("To send the missing events{also} again"));
        }
        if let Some(advice) = repair {
            let stale = report.stale;
            advice.show(&format!("{stale} key(s) of compacted topics end on an old event. To repair that"));
        }
        if let [first, ..] = report.conflicting_ids.as_slice() {
            let find = args.selector.command(&format!("find {}", first.event_id));
            offer("see the payloads of the first conflict", &find);
            let writers = report.conflicting_ids.iter().filter_map(|id| id.written_by.as_deref());
            conflicts::advise(
                &args.selector.databases.advisor().await,
                writers.map(|name| (name, &database)),
            );
        }
    }

    Ok(ExitCode::from(match report {
        Report { missing: 1.., .. } | Report { stale: 1.., .. } => 1,
        Report { verified: 0, not_checked: 1.., .. } => 2,
        _ => 0,
    }))
}

fn missing_rows(args: &Args, report: &Report) -> Option<Selection> {
    let (first, last) = report.missing_between?;
    let ids = report.missing_rows.iter().map(|row| row.outbox_id);
    Some(Selection {
        topic: args.topic.clone(),
        published_since: Some(first),
        published_until: Some(last + Duration::from_micros(1)),
        ids: (ids.len() <= MAX_IDS).then(|| ids.collect()),
        ..Selection::default()
    })
}

fn stale_rows(report: &Report) -> Option<Selection> {
    let ids = Vec::from_iter(report.stale_rows.iter().copied().take(MAX_IDS));
    (!ids.is_empty()).then(|| Selection { ids: Some(ids), ..Selection::default() })
}

/// An advised `brewctl outbox republish`.
struct Republish {
    command: String,
    /// Why the command has `--even-if-pruned`.
    objection: Option<String>,
}

impl Republish {
    async fn advise(
        args: &Args,
        database: &Database,
        selection: Option<Selection>,
        why: &str,
    ) -> anyhow::Result<Option<Self>> {
        let Some(selection) = selection else { return Ok(None) };
        let objection = republish_objection(&database.open().await?, &selection).await?;

        let Selection { topic, published_since, published_until, ids, .. } = selection;
        let words = [
            Some(args.selector.command("republish")),
            topic.map(|topic| format!("--topic {topic}")),
            published_since.map(|time| format!("--published-since {}", format_rfc3339_micros(time))),
            published_until.map(|time| format!("--published-until {}", format_rfc3339_micros(time))),
            ids.map(|ids| format!("--id {}", Vec::from_iter(ids.iter().map(i64::to_string)).join(","))),
            objection.as_ref().map(|_| "--even-if-pruned".to_owned()),
            Some(format!("--why {why}")),
        ];
        Ok(Some(Self { command: Vec::from_iter(words.into_iter().flatten()).join(" "), objection }))
    }

    fn show(&self, purpose: &str) {
        line(format_args!("\n{purpose}, run:\n  {}", self.command));
        self.objection.iter().for_each(|why| line(format_args!("Check your consumers first: {why}.")));
    }
}

fn show(report: &Report) {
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
    line(format_args!("conflicts    {}", report.conflicts));
    for id in report.conflicting_ids.iter().take(LISTED) {
        let (row, aggregate, event) = (id.outbox_id, &id.aggregate_id, id.event_id);
        line(printable(&format!("  row {row} of {aggregate}: event {event} has several payloads")));
    }
    if report.verified + report.missing + report.not_checked == 0 {
        line("\nNo published row matches, so nothing was checked.");
    }
    if report.missing.max(report.inversions).max(report.conflicts) > LISTED as u64 {
        line("\nUse --json to list up to 10,000 rows.");
    }
}
