//! An independent reconciliation: reads every database, every topic and the provider's books, and says of each
//! invariant whether it holds. Shares no code with the services beyond the events. Run it when the shop is
//! quiet, or have it wait for that.

mod audit;
mod evidence;
mod invariants;
mod rest;
mod sources;
mod spool;

use std::{process::ExitCode, time::Duration};

use comfy_table::ContentArrangement;

use crate::{
    local::{Profile, State},
    output::{line, table, verdict},
};

pub(crate) use audit::{Totals, audit};
pub(crate) use invariants::{Finding, Verdict};
pub(crate) use rest::{Patience, at_rest};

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
    let state = State::running(&args.profile)?;
    let findings = match at_rest(&state, Patience { whole: args.wait, quiet: args.wait }).await {
        Ok((_, findings)) => findings,
        Err(error) => {
            line(format_args!("unknown: could not run the checks: {error:#}"));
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

/// 0 all hold, 1 at least one is broken, 2 none is broken and not all could be looked at.
pub(crate) fn exit_code(findings: &[Finding]) -> ExitCode {
    let any = |verdict| findings.iter().any(|finding| finding.verdict() == verdict);
    match (any(Verdict::Broken), any(Verdict::Unknown)) {
        (true, _) => ExitCode::FAILURE,
        (false, true) => ExitCode::from(2),
        (false, false) => ExitCode::SUCCESS,
    }
}

pub(crate) fn show(findings: &[Finding]) {
    let mut table = table();
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["", "invariant", "checked", "violations (first 10)"]);
    for finding in findings {
        let mark = match finding.verdict() {
            Verdict::Holds => "✓",
            Verdict::Broken => "✗",
            Verdict::Unknown => "?",
        };
        let examples = finding.broken.iter().take(10).cloned().collect::<Vec<_>>().join("\n");
        table.add_row([mark, finding.title(), &finding.looked_at.to_string(), &examples]);
    }
    line(table);
    let count = |verdict| findings.iter().filter(|finding| finding.verdict() == verdict).count();
    let text = match (count(Verdict::Broken), count(Verdict::Unknown)) {
        (0, 0) => "verify: all hold".to_owned(),
        (0, unknown) => format!("verify: {unknown} unknown (no data to check)"),
        (broken, _) => format!("verify: {broken} broken"),
    };
    line(verdict(&text, findings.iter().all(Finding::holds)));
}
