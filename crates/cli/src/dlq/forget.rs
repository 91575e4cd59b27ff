//! `brewctl dlq forget`, which keeps the decisions about a replaced dead letter topic from hiding new dead letters.

use std::process::ExitCode;

use operations::dead_letters::forget_decisions;
use telemetry::output::line;

use super::selector::QueueSelector;
use crate::{attribution::Attribution, selection::announce_change};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: QueueSelector,
    /// Show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(Args { selector, dry_run, attribution }: Args) -> anyhow::Result<ExitCode> {
    attribution.require_reason(dry_run)?;
    let mut used = Vec::new();
    for mut queue in selector.open().await? {
        announce_change(&queue.database.url);
        if forget_decisions(&mut queue, attribution.decider(), dry_run).await? {
            let action = if dry_run { "would forget" } else { "forgot" };
            line(format_args!("{action} the earlier decisions about {}", queue.topic));
        } else {
            used.push(queue.topic);
        }
    }

    anyhow::ensure!(
        used.is_empty(),
        "kept the decisions about {}, because only an empty topic is known to be new; check KAFKA_BROKERS",
        used.join(", ")
    );
    Ok(ExitCode::SUCCESS)
}
