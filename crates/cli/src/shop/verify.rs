//! `brewctl verify`, which checks that the shop's databases and topics agree with each other.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context;
use local_dev::{local::State, profile::Profile};
use operations::shop::{
    Servers,
    verify::{Finding, WaitLimits, audit_until_settled, check_acknowledged, exit_code, summary},
};
use telemetry::output::line;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    profile: Profile,
    /// Repeat the check for up to this long until all invariants hold. Use it while orders are in progress.
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// Also check that the database has every acknowledged order in this file. `brewctl storm --journal` writes the
    /// file.
    #[arg(long)]
    acknowledged: Option<PathBuf>,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

/// Checks the shop's invariants and prints the results. The exit code is 0 if all invariants hold, 1 if any is broken,
/// and 2 if some could not be checked.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let servers = State::running(&args.profile)?.servers()?;
    let findings = match check(&servers, &args).await {
        Ok(findings) => findings,
        Err(error) => {
            line(format_args!("unknown: could not run the checks: {error:#}"));
            return Ok(ExitCode::from(2));
        }
    };
    if args.json {
        line(serde_json::to_string_pretty(&findings)?);
    } else {
        line(summary(&findings));
    }
    Ok(exit_code(&findings))
}

async fn check(servers: &Servers, args: &Args) -> anyhow::Result<Vec<Finding>> {
    let mut acknowledged = None;
    if let Some(path) = &args.acknowledged {
        let journal = tokio::fs::read(path).await.context("cannot read --acknowledged")?;
        let orders: Result<Vec<_>, _> = serde_json::Deserializer::from_slice(&journal).into_iter().collect();
        acknowledged =
            Some(check_acknowledged(servers, &orders.context("cannot read --acknowledged")?).await?);
    }
    let limits = WaitLimits { whole: args.wait, quiet: args.wait };
    let (_, mut findings) = audit_until_settled(servers, limits).await?;
    findings.extend(acknowledged);
    Ok(findings)
}
