//! The rows that this replica may have sent after newer events of their keys. `late_copies.rs` repairs those keys.

use std::collections::BTreeSet;

use runtime::UnsavedWork;
use tokio::sync::watch;

pub(crate) type Suspects = watch::Sender<SuspectRows>;

/// The suspects that wait for their repair.
#[derive(Default)]
pub(crate) struct SuspectRows {
    pub(crate) ids: BTreeSet<i64>,
    pub(crate) topics: BTreeSet<String>,
    pub(crate) unsaved: Option<UnsavedWork>,
}
