//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    event_type::record_event_type,
    init::PLAIN_LOGS,
    repeats::Repeats,
    response_body::{excerpt, read_limited},
    send_span::record_send,
    terminal::escape_controls,
};
