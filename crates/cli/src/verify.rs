//! `brew verify`.

use std::{process::ExitCode, time::Duration};

use lab::{
    findings::{exit_code, show},
    local::{Profile, State},
    output::line,
};
use operations::verify::{Patience, at_rest};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    profile: Profile,
    /// Repeat the check for up to this long until all invariants hold. Use it while orders are in progress.
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
    wait: Duration,
    /// Print JSON, for scripts.
    #[arg(long)]
    json: bool,
}

/// Exit codes: 0 all hold, 1 at least one is broken, 2 not all could be looked at.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let servers = State::running(&args.profile)?.servers()?;
    let findings = match at_rest(&servers, Patience { whole: args.wait, quiet: args.wait }).await {
        Ok((_, findings)) => findings,
        Err(error) => {
            line(format_args!("unknown: could not run the checks: {:#}", anyhow::Error::from(error)));
            return Ok(ExitCode::from(2));
        }
    };
    if args.json {
        line(serde_json::to_string_pretty(&findings)?);
    } else {
        show(&findings);
    }
    Ok(exit_code(&findings))
}
