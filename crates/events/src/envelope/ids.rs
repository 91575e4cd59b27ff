//! An event's two ids: its outbox id and its UUID. Each has its own type, so that they cannot be confused.

use std::fmt;

use uuid::Uuid;

/// An outbox row's id. It is unique only within one outbox, and can be reused after a database restore or a sequence
/// reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboxId(pub i64);

impl fmt::Display for OutboxId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An event's UUID. It is globally unique, and all duplicates of the event share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId(pub Uuid);

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
