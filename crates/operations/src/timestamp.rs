//! Parses and formats the times that operators enter and read.

use std::time::{Duration, SystemTime};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Parses an RFC 3339 timestamp, or an age such as `2h`, which means two hours ago.
pub fn parse(text: &str) -> Result<SystemTime, &'static str> {
    let timestamp = OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from);
    timestamp
        .or_else(|| SystemTime::now().checked_sub(humantime::parse_duration(text).ok()?))
        .filter(|time| *time >= SystemTime::UNIX_EPOCH)
        .ok_or("expected a time since 1970 such as 2026-03-01T12:00:00Z, or an age such as 2h")
}

/// Formats `time` in RFC 3339 and UTC, with milliseconds.
pub fn format(time: SystemTime) -> String {
    // humantime panics outside the years 1970 to 9999.
    let last = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_millis(time.clamp(SystemTime::UNIX_EPOCH, last)).to_string()
}

/// Converts `time` to a Kafka timestamp. A time before 1970 becomes 0.
pub(crate) fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

/// The Kafka timestamp of `age` ago.
pub(crate) fn unix_ms_ago(age: Duration) -> i64 {
    SystemTime::now().checked_sub(age).map_or(0, unix_ms)
}
