//! `brewctl dlq release`, which unblocks an aggregate after Kafka has deleted the dead letter that blocks it.

use std::process::ExitCode;

use operations::dead_letters::{expired_holds, import_successors, release};
use telemetry::output::{line, note};

use super::selector::QueueSelector;
use crate::{attribution::Attribution, selection::announce_change};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: QueueSelector,
    /// The blocked aggregate, for example order-42.
    #[arg(long)]
    key: String,
    /// Show what would be released and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(Args { selector, key, dry_run, attribution }: Args) -> anyhow::Result<ExitCode> {
    attribution.require_reason(dry_run)?;
    let mut released = 0;
    let mut needs_redrive = false;
    for queue in selector.open().await?.iter_mut().filter(|queue| queue.waiting_count(&key) > 0) {
        announce_change(&queue.database.url);
        let expired = expired_holds(queue, &key).await?;
        for position in &expired {
            if !dry_run {
                release(queue, position, attribution.decider()).await?;
            }
            let action = if dry_run { "would release" } else { "released" };
            line(format_args!(
                "{action} {key} at {}: the dead letter of {position} has expired or is applied",
                queue.consumer
            ));
        }

        if !dry_run && !expired.is_empty() {
            import_successors(queue, &key, attribution.decider()).await?;
        }
        needs_redrive |= !queue.is_receiver;
        released += expired.len();
    }
    anyhow::ensure!(released > 0, "{key} waits for no expired dead letter; see `brewctl dlq list`");
    if needs_redrive {
        note(format_args!("to apply its remaining dead letters, run `brewctl dlq redrive --key {key}`"));
    }
    Ok(ExitCode::SUCCESS)
}
