//! Selects the databases and the Kafka brokers of a command. [`rule`] has the order of the options and variables.

mod dev;
mod rule;
mod selector;
mod settings;
mod shop;
mod target;
mod urls;

pub(crate) use dev::dev_services;
pub(crate) use rule::{INBOX_URL, Subject, publisher_url, refuse_fallback};
pub(crate) use selector::{Selector, announce_change, with_inboxes};
pub(crate) use settings::Settings;
pub(crate) use shop::{is_maintenance_database, with_added_services};
pub(crate) use target::Target;
pub(crate) use urls::require_among;
