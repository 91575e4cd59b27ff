//! Aliases that keep the old public names of renamed items working.

use crate::Accepted;

#[doc(hidden)]
#[deprecated(note = "use `Blocker`")]
pub use crate::blocked::Blocker as Head;
#[doc(hidden)]
#[deprecated(note = "use `record_dead_letter`")]
pub use crate::blocked::record_dead_letter as note_dead_letter;
#[doc(hidden)]
#[deprecated(note = "use `DeadLetter`")]
pub use crate::decisions::DeadLetter as LetterAt;
#[doc(hidden)]
#[deprecated(note = "use `blocked_aggregates`")]
pub use crate::decisions::blocked_aggregates as waiting;
#[doc(hidden)]
#[deprecated(note = "use `blocking_positions`")]
pub use crate::decisions::blocking_positions as waited_for;
#[doc(hidden)]
#[deprecated(note = "use `decided_dead_letters`")]
pub use crate::decisions::decided_dead_letters as decided;
#[doc(hidden)]
#[deprecated(note = "use `record_decision`")]
pub use crate::decisions::record_decision as decide;
#[doc(hidden)]
#[deprecated(note = "use `check_retention`")]
pub use crate::prune::check_retention as check;
#[doc(hidden)]
#[deprecated(note = "use `run_pruner`")]
pub use crate::prune::run_pruner as keep_pruned;

impl Accepted {
    /// The old name of [`Self::blocked_reason`]. It is not deprecated, because the example in Brew's first release
    /// calls it. That example must still compile without warnings.
    #[must_use]
    pub fn waits(&self) -> Option<String> {
        self.blocked_reason()
    }
}
