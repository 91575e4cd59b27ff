//! `brew dlq release`.

use std::{collections::BTreeSet, process::ExitCode};

use super::{TIMEOUT, Which};
use crate::{
    because::Because,
    output::{line, note},
};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    which: Which,
    /// The blocked aggregate, for example order-42.
    #[arg(long)]
    key: String,
    /// Show what would be released and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    because: Because,
}

pub(super) async fn run(Args { which, key, dry_run, because }: Args) -> anyhow::Result<ExitCode> {
    if !dry_run {
        because.must_be_told()?;
    }
    let mut released = 0;
    for tray in which.open().await?.iter().filter(|tray| tray.waiting.contains_key(&key)) {
        let mut expired = inbox::waited_for(&tray.client, &tray.consumer, &tray.events, &key).await?;
        // Read after the waits, and with the redriven dead letters, so that none in flight is taken for expired.
        let stored = messaging::dead_letters(&tray.kafka, &tray.topic, &BTreeSet::new(), TIMEOUT).await?;
        expired.retain(|position| stored.iter().all(|letter| letter.first_place != *position));
        for position in &expired {
            if !dry_run {
                inbox::release(&tray.client, &tray.consumer, position, because.decider()).await?;
            }
            let action = if dry_run { "would release" } else { "released" };
            line(format_args!(
                "{action} {key} at {}: the dead letter of {position} has expired",
                tray.consumer
            ));
        }
        released += expired.len();
    }
    anyhow::ensure!(released > 0, "{key} waits for no expired dead letter; see `brew dlq list`");
    note(format_args!("to apply its remaining dead letters, run `brew dlq redrive --key {key}`"));
    Ok(ExitCode::SUCCESS)
}
