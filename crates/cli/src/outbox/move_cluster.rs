//! `brewctl outbox move`, which makes outboxes accept another Kafka cluster.

use std::process::ExitCode;

use anyhow::Context;
use operations::outbox_move::{cluster_id, move_outbox};
use telemetry::output::{line, note, printable};

use super::selector::OutboxSelector;
use crate::{attribution::Attribution, selection::announce_change};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: OutboxSelector,
    /// Show the old and the new cluster, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
}

pub(super) async fn run(Args { selector, dry_run, attribution }: Args) -> anyhow::Result<ExitCode> {
    attribution.require_reason(dry_run)?;
    let outboxes = selector.all().await?;
    let kafka = selector.kafka().await?;
    let cluster = cluster_id(&kafka).await.context("nothing was changed")?;
    note(printable(&format!("kafka: cluster {cluster} at {}", kafka.brokers)));

    let action = if dry_run { "would move" } else { "moved" };
    for outbox in outboxes.all() {
        announce_change(&outbox.url);
        let previous = move_outbox(outbox, &cluster, attribution.decider(), dry_run).await;
        let effect = match previous.with_context(|| format!("cannot move {}", outbox.name))? {
            Some(previous) if previous == cluster => format!("cluster {cluster} (unchanged)"),
            Some(previous) => format!("{action} from cluster {previous} to cluster {cluster}"),
            None => format!("{action} to cluster {cluster}, and had none before"),
        };
        line(printable(&format!("{}: {effect}", outbox.name)));
    }
    Ok(ExitCode::SUCCESS)
}
