//! Items that only Brew's own crates use. They can change in any release.

pub use crate::connection_string::schema::{SCHEMA_STATE, UNREACHED_SCHEMA, WantedSchema};
