//! `brewctl dlq redrive` and `brewctl dlq discard`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use messaging::dead_letter::DeadLetter;
use operations::dead_letters::{
    self, Entry, Queue, batches, compaction_objection, order_objection, position, pruning_objection,
};
use telemetry::output::{line, note, printable};

use super::selector::QueueSelector;
use crate::{attribution::Attribution, force::Force, selection::announce_change};

#[derive(Args)]
pub(crate) struct Decision {
    #[command(flatten)]
    selector: QueueSelector,
    /// Select the dead letters of this aggregate, for example order-42. Can be repeated.
    #[arg(long, conflicts_with = "all")]
    key: Vec<String>,
    /// Positions of the dead letters (partition:offset), as shown by `list`. Requires --topic.
    #[arg(requires = "topic", required_unless_present_any = ["all", "key"], conflicts_with_all = ["all", "key"])]
    at: Vec<String>,
    /// Select every dead letter that has not been redriven or discarded.
    #[arg(long)]
    all: bool,
    /// Show what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    attribution: Attribution,
}

/// The selected dead letters of one topic.
struct Selected {
    entries: Vec<Entry>,
    queue: Queue,
}

impl Decision {
    fn selects(&self, entry: &Entry) -> bool {
        self.all
            || self.key.iter().any(|key| entry.has_key(key.as_bytes()))
            || self.at.contains(&entry.position())
    }

    async fn open(&self) -> anyhow::Result<Vec<Selected>> {
        let select =
            |mut queue: Queue| Selected { entries: queue.select(|entry| self.selects(entry)), queue };
        let mut selected: Vec<_> = self.selector.open().await?.into_iter().map(select).collect();
        selected.retain(|one| !one.entries.is_empty());
        for at in &self.at {
            if !selected.iter().flat_map(|one| &one.entries).any(|entry| entry.position() == *at) {
                bail!("no unresolved dead letter at {at}; see `brewctl dlq list`");
            }
        }
        if selected.is_empty() {
            note("no unresolved dead letters match");
        }
        selected.iter().for_each(|one| announce_change(&one.queue.database.url));
        Ok(selected)
    }
}

#[derive(Args)]
pub(crate) struct Redrive {
    #[command(flatten)]
    decision: Decision,
    #[command(flatten)]
    force: Force,
    /// Redrive events although the consumer has not held their keys, which have newer records.
    #[arg(long)]
    out_of_order: bool,
    /// Redrive old events although a consumer may have applied them, and pruned their ids since.
    #[arg(long)]
    even_if_pruned: bool,
}

pub(super) async fn redrive(args: Redrive) -> anyhow::Result<ExitCode> {
    let Redrive { decision, force, out_of_order, even_if_pruned } = args;
    let selected = decision.open().await?;
    for Selected { entries, queue } in &selected {
        force.check(async { Ok(compaction_objection(queue, entries).await?) }).await?;
        if !out_of_order && let Some(why) = order_objection(queue, entries).await? {
            bail!(
                "{}; pass --out-of-order if that is harmless, also for the topic's readers without an inbox, which \
                 get a duplicate",
                printable(&why)
            );
        }
        if !even_if_pruned && let Some(why) = pruning_objection(queue, entries).await? {
            bail!(
                "{}; check the data, and then discard the dead letter, or pass --even-if-pruned",
                printable(&why)
            );
        }
    }
    for Selected { entries, mut queue } in selected {
        for batch in batches(&entries) {
            let letters = queue.load(batch).await?;
            if !decision.dry_run {
                dead_letters::redrive(&mut queue, &letters, decision.attribution.decider()).await?;
            }
            print(&decision, "redrive", &queue.topic, &letters);
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn discard(decision: Decision) -> anyhow::Result<ExitCode> {
    decision.attribution.require_reason(decision.dry_run)?;
    for Selected { entries, mut queue } in decision.open().await? {
        for batch in batches(&entries) {
            let letters = queue.load(batch).await?;
            if !decision.dry_run {
                dead_letters::discard(&mut queue, &letters, decision.attribution.decider()).await?;
            }
            print(&decision, "discard", &queue.topic, &letters);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print(decision: &Decision, action: &str, topic: &str, letters: &[DeadLetter]) {
    let would = if decision.dry_run { "would " } else { "" };
    for letter in letters {
        let at = position(&letter.received.place());
        let key = printable(&String::from_utf8_lossy(&letter.received.key));
        line(format_args!("{would}{action} {topic} {at}, key {key}, from {}", letter.origin));
    }
}
