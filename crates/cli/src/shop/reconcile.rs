//! `brewctl reconcile`, which reports the recovered and the lost data after a database restore.

use std::{
    process::ExitCode,
    time::{Duration, SystemTime},
};

use local_dev::{local::State, profile::Profile};
use operations::{
    shop::reconcile::{self, Item, Report},
    timestamp,
};
use telemetry::output::{line, note};

use crate::{attribution::Attribution, offer::offer, selection::Target};

#[derive(clap::Args)]
#[command(after_help = "Exits with 1 if a database still lacks something that another one has.")]
pub(crate) struct Args {
    #[command(flatten)]
    profile: Profile,
    /// Before reporting, make the services compare their databases with the Kafka records since this time:
    /// 2026-03-01T12:00:00Z, or an age such as 2h. The services stop consuming during the comparison.
    #[arg(long, value_parser = timestamp::parse, conflicts_with = "dry_run")]
    since: Option<SystemTime>,
    /// How long to wait for the services to finish their restore checks.
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// List what was recovered and what was lost, without recording that an operator has seen the list.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    args.attribution.require_reason(args.dry_run)?;
    let servers = State::running(&args.profile)?.servers()?;
    if !reconcile::has_provider(&servers).await? {
        note(
            "the sandbox provider's database is not on this server; compare your provider's records yourself",
        );
    }
    let reports = reconcile::reports(&servers, args.since, args.wait).await?;
    if args.json {
        line(serde_json::to_string_pretty(&reports)?);
    } else {
        reports.iter().for_each(show);
    }
    if args.dry_run && !args.json {
        let options = Target { profile: args.profile.clone(), config: None }.advisor().profile();
        offer(
            "record that you have seen this list, which ends the alert",
            &format!("brewctl reconcile{options} --why REASON"),
        );
    }
    if !args.dry_run {
        for report in &reports {
            report.acknowledge(&servers, args.attribution.decider()).await?;
        }
    }
    let is_consistent = reports.iter().all(|report| report.missing.is_empty());
    Ok(if is_consistent { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(report: &Report) {
    line(format_args!("{}: {}", report.database, report.summary()));
    for (name, items) in report.sections() {
        for Item { subject, detail } in items {
            line(format_args!("  {name:<14} {subject}: {detail}"));
        }
    }
}
