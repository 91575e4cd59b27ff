//! Parses and formats the times that operators enter and read.

use std::time::{Duration, SystemTime};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Parses an RFC 3339 timestamp, or an age such as `2h`, which means two hours ago.
pub fn parse(text: &str) -> Result<SystemTime, &'static str> {
    let rfc3339 = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from);
    rfc3339(text)
        // psql prints an offset without its minutes.
        .or_else(|| rfc3339(&format!("{text}:00")))
        .or_else(|| SystemTime::now().checked_sub(humantime::parse_duration(text).ok()?))
        .filter(|time| *time >= SystemTime::UNIX_EPOCH)
        .ok_or(
            "expected a time since 1970 with its time zone, such as 2026-03-01T12:00:00Z or \
             2026-03-01T00:00:00-05:00, or an age such as 2h",
        )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_psqls_format_and_needs_a_zone() {
        assert_eq!(format(parse("2027-01-10 03:36:24-05").unwrap()), "2027-01-10T08:36:24.000Z");
        for text in ["2027-01-10 03:36:24", "2027-01-10 03:36", "2027-01-10"] {
            assert!(parse(text).unwrap_err().contains("time zone"), "{text}");
        }
    }
}
