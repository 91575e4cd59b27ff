//! The settings of partition maintenance.

use std::time::Duration;

/// The settings of partition maintenance.
#[derive(Debug, Clone, Copy)]
pub struct MaintenanceOptions {
    /// The number of days after today for which partitions are created.
    pub days_ahead: u16,
    /// How long to keep a row after it is published or discarded. A partition is dropped once all its rows have
    /// expired. `None` drops nothing.
    pub retention: Option<Duration>,
    /// The longest time to wait for a lock on the outbox table. Other sessions that use the table are blocked during
    /// that wait.
    pub lock_timeout: Duration,
    /// The time limit for each statement while the table is locked.
    pub statement_timeout: Duration,
}

/// When partition maintenance may lock the outbox, and how long overdue work may wait for the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct LockPolicy {
    /// The longest wait. It has no effect unless it exceeds [`MaintenanceOptions::lock_timeout`].
    pub max_lock_timeout_ms: u64,
    /// Unless this is -1, the outbox is locked only during that hour, or while today's partition is missing.
    pub utc_hour: i8,
}

impl Default for LockPolicy {
    fn default() -> Self {
        Self { max_lock_timeout_ms: 3000, utc_hour: -1 }
    }
}
