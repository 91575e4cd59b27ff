//! Decisions about dead letters.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use lab::output::{line, note};
use messaging::Letter;
use operations::dead_letters::{Queue, REDRIVE_BATCH, position};

use crate::because::Because;

use super::Which;

#[derive(Args)]
pub(crate) struct Decision {
    #[command(flatten)]
    which: Which,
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
    because: Because,
}

impl Decision {
    fn takes(&self, letter: &Letter) -> bool {
        let is = |key: &String| letter.received.key == key.as_bytes();
        self.all || self.key.iter().any(is) || self.at.contains(&position(&letter.received.place()))
    }

    /// Each queue, with the selected dead letters taken out of it.
    async fn open(&self) -> anyhow::Result<Vec<(Vec<Letter>, Queue)>> {
        let queues = self.which.open().await?.into_iter();
        let selected: Vec<_> =
            queues.map(|mut queue| (queue.take(|letter| self.takes(letter)), queue)).collect();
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
                queue.redrive(batch, decision.because.decider()).await?;
            }
            print(&decision, "redrive", &queue.topic, batch);
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn discard(decision: Decision) -> anyhow::Result<ExitCode> {
    if !decision.dry_run {
        decision.because.must_be_told()?;
    }
    for (letters, mut queue) in decision.open().await? {
        if !decision.dry_run {
            queue.discard(&letters, decision.because.decider()).await?;
        }
        print(&decision, "discard", &queue.topic, &letters);
    }
    Ok(ExitCode::SUCCESS)
}

fn print(decision: &Decision, what: &str, topic: &str, letters: &[Letter]) {
    let would = if decision.dry_run { "would " } else { "" };
    for letter in letters {
        let (at, key) = (position(&letter.received.place()), String::from_utf8_lossy(&letter.received.key));
        line(format_args!("{would}{what} {topic} {at}, key {key}, from {}", letter.origin));
    }
}
