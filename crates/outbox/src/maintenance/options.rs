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
    /// The usual time to wait for a lock on the outbox table. Other sessions that use the table are blocked during
    /// that wait.
    pub lock_timeout: Duration,
    /// The longest wait for overdue work. It has no effect unless it exceeds `lock_timeout`.
    pub max_lock_timeout: Duration,
    /// If this is set, the outbox is locked only during that hour, or while today's partition is missing.
    pub utc_hour: Option<u8>,
    /// The time limit for each statement while the table is locked.
    pub statement_timeout: Duration,
}
