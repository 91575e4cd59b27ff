//! The input and the result of a relay run.

use outbox::Wake;
use runtime::Health;

use crate::{Observer, Options, RecordFormat, Source, Target};

/// When a relay stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The relay runs until it is shut down.
    Forever,
    /// The relay stops when the outbox has no pending rows.
    UntilDrained,
}

/// The totals of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of rows that the broker acknowledged.
    pub published: usize,
    /// The number of iterations that failed and were retried.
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
    /// The outbox to publish.
    pub source: Source,
    /// The Kafka cluster to publish to.
    pub target: Target,
    /// Batch sizes and timeouts.
    pub options: Options,
    /// Whether the relay runs until shutdown, or stops once the outbox is drained.
    pub mode: Mode,
    /// The relay reports here whether it is ready.
    pub health: Health,
    /// Called for each acknowledged record.
    pub observer: Option<Observer>,
    /// Lets a writer wake the relay after a commit, so that the relay does not wait for its next poll.
    pub wake: Wake,
}

/// A [`Setup`] with the settings that were added after its release. A new field in `Setup` would break struct literals.
#[derive(Clone)]
pub(crate) struct RunSetup {
    pub(crate) source: Source,
    pub(crate) target: Target,
    pub(crate) options: Options,
    pub(crate) mode: Mode,
    pub(crate) health: Health,
    pub(crate) observer: Option<Observer>,
    pub(crate) wake: Wake,
    pub(crate) format: RecordFormat,
}

impl RunSetup {
    pub(crate) fn new(setup: Setup, format: RecordFormat) -> Self {
        let Setup { source, target, options, mode, health, observer, wake } = setup;
        Self { source, target, options, mode, health, observer, wake, format }
    }

    pub(crate) fn client_id(&self) -> String {
        format!("brew-relay-{}", self.source.name)
    }

    /// The relay's name in `/readyz`.
    pub(crate) fn health_part(&self) -> String {
        format!("relay of {}", self.source.name)
    }
}
