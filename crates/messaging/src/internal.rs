//! Items that only Brew's own crates use. They can change in any release.

pub use crate::{
    advice::{NOT_AUTHORIZED, THROTTLED, fix_for},
    headers::Exact,
    redrive::{Redrive, redrive_to},
    retention::{TopicSettings, topic_settings},
    verbatim::{Omissions, Verbatim},
};
