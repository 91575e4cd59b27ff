//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    failure::{database_error, is_event_error, is_lock_error, lets_event_wait, may_be_bad_event, sqlstate},
    holders::{BUSY_TABLES, Holder, LOCK_HOLDERS, await_next_attempt, lasting_holder},
    incarnation::with_incarnation,
    schema::{SCHEMA_STATE, UNREACHED_SCHEMA, WantedSchema},
    traced::TracedStatement,
    urls::*,
};
