//! A consumer whose progress is awaited.

use inbox::internal::{ConsumerStatus, watches::Watch};

use crate::Database;

struct Consumer<'a> {
    database: &'a Database,
    name: String,
    /// The options with which an advised command selects this consumer and its database.
    options: String,
    /// `None` for a consumer that keeps its offsets only in Kafka.
    status: Option<ConsumerStatus>,
    watch: Option<Watch>,
    topics: Vec<String>,
}

impl Consumer<'_> {
    fn group(&self) -> &str {
        self.watch.as_ref().map_or(&self.name, |watch| &watch.registration.group)
    }

    fn is_receiver(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.is_registered)
    }
}
