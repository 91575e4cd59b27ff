//! The settings of partition maintenance.

use std::time::Duration;

use outbox::maintenance::MaintenanceOptions;
use serde::Deserialize;

use crate::{Error, options::check_rules};

/// The settings for partition maintenance, which creates daily partitions and drops expired ones.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpkeepOptions {
    /// Whether maintenance runs. Disable it if the publisher's role may not alter tables.
    pub enabled: bool,
    /// The interval between maintenance runs. If a run had to postpone part of its work, the next run starts within 30
    /// seconds.
    pub every_ms: u64,
    /// The number of days after today for which partitions are created.
    pub days_ahead: u16,
    /// How many hours a row is retained after it was published or discarded. A partition is dropped once all its rows
    /// are past this retention. A value of 0 disables dropping.
    pub retention_hours: u64,
    /// How long to wait for a table lock. Keep it short, because other queries on the table queue behind the waiting
    /// lock request.
    pub lock_timeout_ms: u64,
    /// How long overdue work may wait for a table lock. It has no effect unless it exceeds `lock_timeout_ms`.
    pub max_lock_timeout_ms: u64,
    /// Unless this is -1, the outbox is locked only during that hour, or while today's partition is missing.
    pub utc_hour: i8,
    /// How long a maintenance statement may run while it holds a table lock.
    pub statement_timeout_ms: u64,
}

impl Default for UpkeepOptions {
    fn default() -> Self {
        Self {
            enabled: true,
            every_ms: 600_000,
            days_ahead: 2,
            retention_hours: 168,
            lock_timeout_ms: 200,
            max_lock_timeout_ms: 3000,
            utc_hour: -1,
            statement_timeout_ms: 2000,
        }
    }
}

impl UpkeepOptions {
    /// Checks the ranges of the settings.
    pub fn validate(&self) -> Result<(), Error> {
        let is_any_hour = self.utc_hour == -1;
        check_rules(&[
            (self.every_ms >= 1000, "upkeep.every_ms must be at least 1000"),
            (self.days_ahead >= 1 && self.days_ahead <= 30, "upkeep.days_ahead must be 1 to 30"),
            (self.lock_timeout_ms >= 1, "upkeep.lock_timeout_ms must be at least 1"),
            (self.statement_timeout_ms >= 1, "upkeep.statement_timeout_ms must be at least 1"),
            (
                (1..=3_600_000).contains(&self.max_lock_timeout_ms),
                "upkeep.max_lock_timeout_ms must be 1 to 3600000",
            ),
            ((-1..=23).contains(&self.utc_hour), "upkeep.utc_hour must be 0 to 23, or -1 for any hour"),
            (is_any_hour || self.days_ahead >= 2, "upkeep.utc_hour needs upkeep.days_ahead of at least 2"),
            (
                is_any_hour || self.every_ms <= 1_800_000,
                "upkeep.utc_hour needs upkeep.every_ms of at most 1800000",
            ),
        ])
    }

    pub(crate) fn for_outbox(&self) -> MaintenanceOptions {
        let hours = self.retention_hours;
        MaintenanceOptions {
            days_ahead: self.days_ahead,
            retention: (hours > 0).then(|| Duration::from_secs(hours.saturating_mul(3600))),
            lock_timeout: Duration::from_millis(self.lock_timeout_ms),
            max_lock_timeout: Duration::from_millis(self.max_lock_timeout_ms),
            utc_hour: u8::try_from(self.utc_hour).ok(),
            statement_timeout: Duration::from_millis(self.statement_timeout_ms),
        }
    }
}
