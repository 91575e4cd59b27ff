//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    connection_string::schema::{SCHEMA_STATE, UNREACHED_SCHEMA, WantedSchema},
    failure::{is_event_error, sqlstate},
    traced::TracedStatement,
};

/// Replaces `:incarnation` in `sql` with the query that detects a restart or a restore of the database.
#[must_use]
pub fn with_incarnation(sql: &str) -> String {
    sql.replace(":incarnation", include_str!("../sql/incarnation.sql"))
}
