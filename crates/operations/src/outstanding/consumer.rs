//! A consumer whose progress is awaited.

use inbox::{status::ConsumerStatus, watches::Watch};

use crate::Database;

pub(super) struct Consumer<'a> {
    pub(super) database: &'a Database,
    pub(super) name: String,
    /// The options with which an advised command selects this consumer and its database.
    pub(super) options: String,
    /// `None` for a consumer that keeps its offsets only in Kafka.
    pub(super) status: Option<ConsumerStatus>,
    pub(super) watch: Option<Watch>,
    pub(super) topics: Vec<String>,
    /// Whether it has had a replay, which can return its group to the offset 0.
    pub(super) was_replayed: bool,
}

impl Consumer<'_> {
    pub(super) fn group(&self) -> &str {
        self.watch.as_ref().map_or(&self.name, |watch| &watch.registration.group)
    }

    pub(super) fn is_receiver(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.is_registered)
    }
}
