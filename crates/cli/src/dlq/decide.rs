//! Decisions about dead letters.

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use events::Envelope;
use inbox::{Action, LetterAt};
use messaging::Letter;

use crate::{
    because::Because,
    output::{line, note},
};

use super::{TIMEOUT, Tray, Which, spot};

/// So many are sent before they are written down. A crash in between sends them again.
const CHUNK: usize = 500;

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
        self.all || self.key.iter().any(is) || self.at.contains(&spot(&letter.received.place()))
    }

    /// What is asked for, by dead letter topic, in the order in which the records first stood.
    async fn open(&self) -> anyhow::Result<Vec<Tray>> {
        let mut trays = self.which.open().await?;
        for one in &mut trays {
            let letters = std::mem::take(&mut one.letters).into_iter();
            let (taken, left): (Vec<_>, Vec<_>) = letters.partition(|letter| self.takes(letter));
            one.letters = taken;
            one.others = left.iter().filter_map(event).map(|event| event.event_id).collect();
        }
        for at in &self.at {
            let found = trays.iter().flat_map(|one| &one.letters);
            if !found.into_iter().any(|letter| spot(&letter.received.place()) == *at) {
                bail!("no unresolved dead letter at {at}; see `brew dlq list`");
            }
        }
        if trays.iter().all(|one| one.letters.is_empty()) {
            note("no unresolved dead letters match");
        }
        Ok(trays)
    }

    /// Writes down that `action` was done to `letters`.
    async fn write_down(&self, tray: &mut Tray, action: Action, letters: &[&Letter]) -> anyhow::Result<()> {
        for letter in letters {
            let place = letter.received.place();
            // An event that was published twice may have two letters; the other may still be redriven.
            let event = event(letter).filter(|event| !tray.others.contains(&event.event_id));
            let (origin, first_place) = (&letter.origin, &letter.first_place);
            let letter = LetterAt { place: &place, origin, first_place, event: event.as_ref() };
            inbox::decide(&mut tray.client, &tray.consumer, action, letter, self.because.decider())
                .await
                .context("failed to record the decision")?;
        }
        Ok(())
    }
}

/// None: no consumer can read it.
fn event(letter: &Letter) -> Option<Envelope> {
    Envelope::from_headers(letter.received.header_pairs()).ok()
}

pub(super) async fn redrive(decision: Decision) -> anyhow::Result<ExitCode> {
    for mut one in decision.open().await? {
        let letters = std::mem::take(&mut one.letters);
        let letters: Vec<&Letter> = letters.iter().collect();
        for chunk in letters.chunks(CHUNK) {
            if !decision.dry_run {
                send(&decision, &mut one, chunk).await?;
            }
            tell(&decision, "redrive", &one.topic, chunk);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Puts the records of `letters` back, and writes down which of them the broker has.
async fn send(decision: &Decision, tray: &mut Tray, letters: &[&Letter]) -> anyhow::Result<()> {
    let outcome = messaging::redrive(&tray.kafka, letters, TIMEOUT).await?;
    let sent = letters.iter().zip(&outcome.acks).filter(|(_, ack)| ack.is_some());
    let sent: Vec<&Letter> = sent.map(|(letter, _)| *letter).collect();
    decision.write_down(tray, Action::Redrive, &sent).await?;
    if sent.len() < letters.len() {
        let why = outcome.why().unwrap_or_default();
        bail!(
            "redrive stopped after {} of {} records: {why}; run the command again for the rest",
            sent.len(),
            letters.len()
        );
    }
    Ok(())
}

pub(super) async fn discard(decision: Decision) -> anyhow::Result<ExitCode> {
    if !decision.dry_run {
        decision.because.must_be_told()?;
    }
    for mut one in decision.open().await? {
        let letters = std::mem::take(&mut one.letters);
        let letters: Vec<&Letter> = letters.iter().collect();
        if !decision.dry_run {
            decision.write_down(&mut one, Action::Discard, &letters).await?;
        }
        tell(&decision, "discard", &one.topic, &letters);
    }
    Ok(ExitCode::SUCCESS)
}

fn tell(decision: &Decision, what: &str, topic: &str, letters: &[&Letter]) {
    let would = if decision.dry_run { "would " } else { "" };
    for letter in letters {
        let (at, key) = (spot(&letter.received.place()), String::from_utf8_lossy(&letter.received.key));
        line(format_args!("{would}{what} {topic} {at}, key {key}, from {}", letter.origin));
    }
}
