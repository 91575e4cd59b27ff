//! The progress of a command that works through many outboxes.

use std::fmt;

/// Progress is reported after this many outboxes.
pub(crate) const PROGRESS_EVERY: usize = 25;

/// How many outboxes a command has finished. It displays as "checked 25 of 300 outboxes".
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub(crate) verb: &'static str,
    pub(crate) done: usize,
    pub(crate) total: usize,
}

impl Progress {
    pub(crate) fn report_if_due(self, on_progress: impl Fn(Self)) {
        if self.done.is_multiple_of(PROGRESS_EVERY) {
            on_progress(self);
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of {} outboxes", self.verb, self.done, self.total)
    }
}
