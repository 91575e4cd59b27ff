//! The input and the result of a relay run.

use outbox::Wake;
use runtime::Health;

use crate::{Observer, Options, Source, Target};

/// When a relay stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// At shutdown.
    Forever,
    /// When the outbox has no pending rows.
    UntilDrained,
}

/// The totals of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// Rows that the broker acknowledged.
    pub published: usize,
    /// Iterations that failed and were retried.
    pub failed_turns: usize,
}

impl Report {
    pub(crate) fn add(&mut self, other: Self) {
        self.published += other.published;
        self.failed_turns += other.failed_turns;
    }
}

/// Everything needed to publish one outbox.
#[derive(Clone)]
pub struct Setup {
    /// The outbox.
    pub source: Source,
    /// The Kafka cluster.
    pub target: Target,
    /// Batch sizes and timeouts.
    pub options: Options,
    /// When to stop.
    pub mode: Mode,
    /// Receives the relay's readiness.
    pub health: Health,
    /// Called for each acknowledged record.
    pub observer: Option<Observer>,
    /// Ends the wait for the next poll early.
    pub wake: Wake,
}

impl Setup {
    pub(crate) fn client_id(&self) -> String {
        format!("brew-relay-{}", self.source.name)
    }

    /// The relay's name in `/readyz`.
    pub(crate) fn health_part(&self) -> String {
        format!("relay of {}", self.source.name)
    }
}
