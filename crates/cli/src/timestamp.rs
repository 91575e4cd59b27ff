//! Parses the values of `--since` and `--until`.

use std::time::SystemTime;

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Parses an RFC 3339 timestamp, or an age such as `2h`, which means two hours ago.
pub(crate) fn parse(text: &str) -> Result<SystemTime, &'static str> {
    let timestamp = OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from);
    timestamp
        .or_else(|| SystemTime::now().checked_sub(humantime::parse_duration(text).ok()?))
        .filter(|time| *time >= SystemTime::UNIX_EPOCH)
        .ok_or("expected a time since 1970 such as 2026-03-01T12:00:00Z, or an age such as 2h")
}
