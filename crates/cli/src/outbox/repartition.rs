//! `brewctl outbox repartition`, which gives a topic more partitions without reordering its keys.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use local_dev::interrupt::Interrupt;
use operations::repartition::{GroupKind, GroupReport, OutboxReport, Repartition, Report, Request};
use outbox::shell_word;
use telemetry::output::{line, note, printable};
use tokio_util::sync::CancellationToken;

use super::selector::OutboxSelector;
use crate::{attribution::Attribution, offer::offer, selection::announce_change};

const HOW_TO_CONTINUE: &str = "\
The change is unfinished, and every key keeps its order. Run the same command again to continue.
If a group cannot catch up, first pause the outboxes yourself, or give up its order with --ignore-group NAME.";

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: OutboxSelector,
    /// The topic that gets more partitions.
    #[arg(long)]
    topic: String,
    /// The new partition count. If the topic already has it, the outboxes start to use all partitions.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    partitions: u32,
    /// Do not wait for this consumer group. Unless it is Brew's, it may then skip or reorder events. Can be repeated.
    #[arg(long = "ignore-group", value_name = "GROUP")]
    ignored_groups: Vec<String>,
    /// The longest wait for the groups to own the new partitions, and then to be nearly current.
    #[arg(long, default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Run the checks, list the outboxes and the groups, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { selector, topic, partitions, ignored_groups, timeout, dry_run, json, attribution } = args;
    runtime::fault::arm_from_env()?;
    let request = Request { topic, partitions: partitions as usize, ignored_groups, timeout };
    let outboxes = selector.all().await?;
    let kafka = selector.kafka().await?;

    let progress = |text: &str| note(printable(text));
    let checked = Repartition::check(outboxes.all(), &kafka, &request, &progress).await;
    let mut change = checked.context("nothing was changed")?;

    if !dry_run {
        change.databases().for_each(|database| announce_change(&database.url));
        if let Err(error) = change.run(attribution.decider(), cancel_at_signal()?).await {
            note(format_args!("error: {}\n{HOW_TO_CONTINUE}", printable(&telemetry::chain(&error))));
            return Ok(ExitCode::FAILURE);
        }
    }

    match json {
        true => line(serde_json::to_string_pretty(&change.report())?),
        false => show(&change.report(), dry_run),
    }
    if dry_run {
        let Request { topic, ignored_groups, .. } = &request;
        let ignored = String::from_iter(
            ignored_groups.iter().map(|name| format!(" --ignore-group {}", shell_word(name))),
        );
        let arguments =
            format!("repartition --topic {} --partitions {partitions}{ignored}", shell_word(topic));
        offer("make this change", &selector.command(&arguments));
    }
    Ok(ExitCode::SUCCESS)
}

/// Catches Ctrl-C and SIGTERM, because the command must first end its pause.
fn cancel_at_signal() -> std::io::Result<CancellationToken> {
    let signal = Interrupt::listen()?;
    let token = CancellationToken::new();
    let cancelled = token.clone();

    tokio::spawn(async move {
        signal.wait().await;
        cancelled.cancel();
    });
    Ok(token)
}

fn show(report: &Report, dry_run: bool) {
    let Report { topic, partitions_before, partitions, outboxes, groups, paused_ms } = report;
    let change = |before: usize| match before == *partitions {
        true => format!("{partitions} partitions (unchanged)"),
        false if dry_run => format!("would go from {before} to {partitions} partitions"),
        false => format!("went from {before} to {partitions} partitions"),
    };

    line(format_args!("topic {topic}: {}", change(*partitions_before)));
    for OutboxReport { name, partitions_before, exceeded_count, paused_by_operator } in outboxes {
        let exceeded = if *exceeded_count { ", but may have used more than it had stored" } else { "" };
        let pause = if *paused_by_operator { ", and stays paused" } else { "" };
        line(printable(&format!("outbox {name}: {}{exceeded}{pause}", change(*partitions_before))));
    }
    for GroupReport { name, kind, active } in groups {
        line(printable(&format!("group {name}: {}", describe(*kind, *active))));
    }

    if *paused_ms > 0 {
        line(format_args!("publishing was paused for {paused_ms} ms"));
    }
    if groups.iter().any(|group| !group.active && group.kind == GroupKind::Other) {
        note("docs/operations/runbook.md#consumers-with-their-own-client has the steps for a stopped group");
    }
}

fn describe(kind: GroupKind, is_active: bool) -> &'static str {
    match (kind, is_active) {
        (GroupKind::Brew, true) => "active, Brew's",
        (GroupKind::Other, true) => "active, with another client",
        (GroupKind::Brew, false) => "stopped, Brew's. It keeps the order if it starts with this version",
        (GroupKind::Other, false) => {
            "stopped, with another client. Start it at the earliest offset of the new partitions. It may apply a moved \
             key's events out of order"
        }
    }
}
