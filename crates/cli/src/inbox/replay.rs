//! `brewctl inbox replay`, which makes one consumer apply old events again.

use std::{process::ExitCode, time::SystemTime};

use anyhow::{Context, ensure};
use operations::{
    replay::{self, Counts, FollowUps, Outcome, Report, Request},
    timestamp,
};
use telemetry::output::{line, note, printable};

use crate::{
    attribution::Attribution,
    offer::offer,
    selection::{Selector, announce_change},
};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The consumer's name in the inbox.
    #[arg(long, value_name = "NAME")]
    of: String,
    /// Replay the records from this time on: 2026-03-01T12:00:00Z, or an age in a dry run. This is the time of
    /// publishing. The dry run counts the older events that the consumer applied after it.
    #[arg(long, value_name = "TIME", value_parser = parse_time, required_unless_present = "abandon")]
    since: Option<GivenTime>,
    /// Replay only this topic. Can be repeated.
    #[arg(long)]
    topic: Vec<String>,
    /// Replay only this key. Can be repeated.
    #[arg(long)]
    key: Vec<String>,
    /// Leave out the records from this time on. Old events then take effect after their keys' newer ones.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<GivenTime>,
    /// Accept that a key's events may take effect in another order.
    #[arg(long)]
    out_of_order: bool,
    /// What becomes of the replayed events' follow-ups. Required if the database has an outbox.
    #[arg(long)]
    follow_ups: Option<FollowUps>,
    /// The Kafka consumer group of an unwatched consumer with its own client, if it has another name.
    #[arg(long)]
    group: Option<String>,
    /// The header with the event's id, if it is not event-id, ce_id or id. A watched consumer does not need it.
    #[arg(long, value_name = "NAME")]
    id_header: Option<String>,
    /// An event type that the consumer skips without storing its id. Can be repeated.
    #[arg(long, value_name = "TYPE")]
    ignore_type: Vec<String>,
    /// Repeat a replay that has finished with the same options.
    #[arg(long)]
    again: bool,
    /// Replay what Kafka has, although it may have deleted records from after --since.
    #[arg(long)]
    even_if_expired: bool,
    /// Give up an unfinished replay, so that the consumer can run again. It then applies no event twice.
    #[arg(long, conflicts_with_all = ["since", "dry_run"])]
    abandon: bool,
    /// Count the events, list what would refuse the replay, and change nothing. The consumer can keep running.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
    #[command(flatten)]
    databases: Selector,
}

#[derive(Clone, Copy)]
struct GivenTime {
    time: SystemTime,
    is_age: bool,
}

fn parse_time(text: &str) -> Result<GivenTime, &'static str> {
    // Kafka's timestamps have milliseconds, and so have the stored arguments.
    let time = timestamp::parse(&timestamp::format(timestamp::parse(text)?))?;
    Ok(GivenTime { time, is_age: humantime::parse_duration(text).is_ok() })
}

impl Args {
    fn request(&self) -> anyhow::Result<Request> {
        let since = self.since.context("--since is required")?;
        ensure!(
            self.dry_run || !(since.is_age || self.until.is_some_and(|until| until.is_age)),
            "an age would select other events if this command runs again; pass a time, or add --dry-run, which \
             prints the command with one"
        );

        Ok(Request {
            consumer: self.of.clone(),
            since: since.time,
            until: self.until.map(|until| until.time),
            topics: self.topic.iter().cloned().collect(),
            keys: self.key.iter().cloned().collect(),
            out_of_order: self.out_of_order,
            follow_ups: self.follow_ups,
            group: self.group.clone(),
            id_header: self.id_header.clone(),
            ignored_types: self.ignore_type.clone(),
            again: self.again,
            even_if_expired: self.even_if_expired,
        })
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    runtime::fault::arm_from_env()?;
    args.attribution.require_reason(args.dry_run)?;
    let database = args.databases.inbox(Some(&args.of)).await?;
    if args.abandon {
        announce_change(&database.url);
        let effect = match replay::abandon(&database, &args.of, args.attribution.decider()).await? {
            true => "no longer waits for a replay",
            false => "has no unfinished replay",
        };
        line(printable(&format!("{} {effect}.", args.of)));
        return Ok(ExitCode::SUCCESS);
    }

    let request = args.request()?;
    let kafka = args.databases.target.kafka_of(&database)?;
    let options = args.databases.advisor().await.for_consumer(&args.of, &database);
    let progress = |text: &str| note(printable(text));
    note(format_args!("selecting the records from {} on", timestamp::format(request.since)));

    if args.dry_run {
        let report = replay::dry_run(&database, &kafka, &request, &progress).await?;
        show(&report, &request);
        report.objections.iter().for_each(|text| line(printable(&format!("would refuse: {text}"))));
        let purpose = match report.objections.is_empty() {
            true => "replay these events",
            false => "replay these events once the refusals are resolved",
        };
        offer(purpose, &format!("brewctl inbox replay{options} {} --why REASON", request.all_arguments()));
        return Ok(ExitCode::SUCCESS);
    }

    announce_change(&database.url);
    match replay::replay(&database, &kafka, &request, args.attribution.decider(), &progress).await? {
        Outcome::AlreadyDone(time) => {
            let time = timestamp::format(time);
            line(format_args!("This replay is already done, since {time}. Pass --again to repeat it."));
            offer("see whether its events still wait", &format!("brewctl inbox status{options}"));
        }
        Outcome::Replayed(report) => {
            show(&report, &request);
            if !report.topics.is_empty() {
                line(printable(&format!(
                    "The group {} reads {} again.",
                    report.group,
                    report.topics.join(", ")
                )));
            }
            note(
                "Now undo the old effects. The SQL function inbox_awaiting_replay lists the replayed events.",
            );
            match report.is_paused {
                true => offer("deliver the events afterwards", &format!("brewctl inbox resume{options}")),
                false => note(printable(&format!("Then start {}.", args.of))),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn show(report: &Report, request: &Request) {
    let Counts {
        replayed,
        unselected,
        discarded,
        earlier,
        not_applied,
        unrecorded,
        without_id,
        applied_late,
    } = report.counts;
    let counts = [
        ("replayed", replayed),
        ("unselected", unselected),
        ("discarded", discarded),
        ("copies of earlier events", earlier),
        ("not applied yet", not_applied),
    ];
    for (label, count) in counts {
        line(format_args!("{label:<26}{count}"));
    }

    if applied_late > 0 {
        let since = timestamp::format(request.since);
        let advice =
            report.earlier_since.map(|time| format!(" --since {} includes them.", timestamp::format(time)));
        line(format_args!(
            "warning: {applied_late} event(s) from before the range were applied after {since}, and are not \
             replayed.{}",
            advice.unwrap_or_default()
        ));
    }
    if unrecorded > 0 {
        line(format_args!(
            "warning: the consumer has passed {unrecorded} selected event(s) without storing their ids, or has pruned \
             those. Unless it ignores them, it applies them as new events if it reads their topic again."
        ));
    }
    if without_id > 0 {
        line(format_args!(
            "warning: {without_id} record(s) have no known id, and are not counted; see --id-header"
        ));
    }
}
