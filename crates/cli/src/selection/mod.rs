//! Selects the databases and the Kafka brokers of a command.

mod rule;
mod selector;
mod settings;
mod shop;
mod target;
mod urls;

pub(crate) use rule::{INBOX_URL, OUTBOX_URL, refuse_fallback};
pub(crate) use selector::{Selector, announce_change, with_added_services, with_inboxes};
pub(crate) use target::Target;
pub(crate) use urls::require_among;
