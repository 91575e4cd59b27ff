//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    consumer::{
        backoff,
        keyed::{KeyedHandler, Restart, consume_keyed},
    },
    headers::Exact,
    processing::{count_retry, start_span},
    reader::has_records,
    redrive::{Redrive, redrive_to},
    retention::{TopicSettings, topic_settings},
    verbatim::{Omissions, Verbatim},
};
