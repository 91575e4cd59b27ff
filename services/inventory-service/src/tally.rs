//! Counts the events that the consumer has applied, skipped or dead-lettered.

use std::{
    io::Write,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use brew_outbox::consumer::Outcome;

/// A consumer's running totals.
#[derive(Debug, Default)]
pub struct Tally {
    /// The number of events that were applied.
    pub inserted: AtomicU64,
    /// The number of events that were skipped as duplicates.
    pub skipped: AtomicU64,
    /// The number of records that were dead-lettered.
    pub dead_letters: AtomicU64,
}

impl Tally {
    /// Counts one event, unless an earlier dead letter blocks its aggregate. If `print` is set, also writes an `INSERT`
    /// or `DUP` line to standard output.
    pub(crate) fn count(&self, Outcome { envelope, place, accepted, .. }: &Outcome<'_>, print: bool) {
        let Some(new) = accepted.is_new() else { return };
        let count = if new { &self.inserted } else { &self.skipped };
        count.fetch_add(1, Relaxed);
        if print {
            // A closed standard output must not stop the consumer.
            let _ignored = writeln!(
                std::io::stdout().lock(),
                "{} outbox_id={} aggregate={} type={} at={}",
                if new { "INSERT" } else { "DUP" },
                envelope.outbox_id,
                envelope.aggregate_id,
                envelope.event_type,
                place
            );
        }
    }

    /// Prints the totals on one line of standard output.
    pub(crate) fn print(&self) {
        let (inserted, skipped) = (self.inserted.load(Relaxed), self.skipped.load(Relaxed));
        let dead = self.dead_letters.load(Relaxed);
        let mut line =
            format!("processed={} inserted={inserted} skipped={skipped}", inserted + skipped + dead);
        if dead > 0 {
            line += &format!(" dead_letters={dead}");
        }
        let _ignored = writeln!(std::io::stdout().lock(), "{line}");
    }
}
