//! Detects that a database may have lost commits.

/// Replaces `:incarnation` in `sql` with the query that detects a restart or a restore of the database.
#[must_use]
pub fn with_incarnation(sql: &str) -> String {
    sql.replace(":incarnation", include_str!("../sql/incarnation.sql"))
}
