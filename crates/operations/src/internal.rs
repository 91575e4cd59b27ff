//! Items that only Brew's own crates use. They can change in any release.

pub use inbox::internal::INCARNATION;

pub use crate::{
    compaction::{objection, reroute_objection},
    dead_letters::{
        index::{Entry, batches},
        owner,
    },
    verify::inbox::{Comparison, ID_HEADERS, compare_inbox},
};
