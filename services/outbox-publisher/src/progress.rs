//! The progress of a command that works through many outboxes.

/// Progress is reported after this many outboxes.
pub(crate) const PROGRESS_EVERY: usize = 25;

/// Passes a line such as "checked 25 of 300 outboxes" to `on_progress`, if one is due.
pub(crate) fn report(verb: &str, done: usize, total: usize, on_progress: impl Fn(String)) {
    if done.is_multiple_of(PROGRESS_EVERY) {
        on_progress(format!("{verb} {done} of {total} outboxes"));
    }
}
