//! `brewctl dlq redrive` and `brewctl dlq discard`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use cli_common::output::{line, note};
use messaging::DeadLetter;
use operations::dead_letters::{Queue, REDRIVE_BATCH, position};

use crate::attribution::Attribution;

use super::QueueSelector;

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

impl Decision {
    fn selects(&self, letter: &DeadLetter) -> bool {
        let is_key = |key: &String| letter.received.key == key.as_bytes();
        self.all || self.key.iter().any(is_key) || self.at.contains(&position(&letter.received.place()))
    }

    /// Reads each selected dead letter topic. For each topic, returns the selected dead letters and a `Queue` with the
    /// topic's other dead letters.
    async fn open(&self) -> anyhow::Result<Vec<(Vec<DeadLetter>, Queue)>> {
        let queues = self.selector.open().await?.into_iter();
        let selected: Vec<_> =
            queues.map(|mut queue| (queue.take(|letter| self.selects(letter)), queue)).collect();
        let letters = || selected.iter().flat_map(|(letters, _)| letters);
        for at in &self.at {
            if !letters().any(|letter| position(&letter.received.place()) == *at) {
                bail!("no unresolved dead letter at {at}; see `brewctl dlq list`");
            }
        }
        if letters().next().is_none() {
            note("no unresolved dead letters match");
        }
        Ok(selected)
    }
}

pub(super) async fn redrive(decision: Decision) -> anyhow::Result<ExitCode> {
    for (letters, mut queue) in decision.open().await? {
        for batch in letters.chunks(REDRIVE_BATCH) {
            if !decision.dry_run {
                queue.redrive(batch, decision.attribution.decider()).await?;
            }
            print(&decision, "redrive", &queue.topic, batch);
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn discard(decision: Decision) -> anyhow::Result<ExitCode> {
    decision.attribution.require_reason(decision.dry_run)?;
    for (letters, mut queue) in decision.open().await? {
        if !decision.dry_run {
            queue.discard(&letters, decision.attribution.decider()).await?;
        }
        print(&decision, "discard", &queue.topic, &letters);
    }
    Ok(ExitCode::SUCCESS)
}

fn print(decision: &Decision, action: &str, topic: &str, letters: &[DeadLetter]) {
    let would = if decision.dry_run { "would " } else { "" };
    for letter in letters {
        let (at, key) = (position(&letter.received.place()), String::from_utf8_lossy(&letter.received.key));
        line(format_args!("{would}{action} {topic} {at}, key {key}, from {}", letter.origin));
    }
}
