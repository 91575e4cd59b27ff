//! The console's configuration.

use std::sync::Arc;

use messaging::KafkaOptions;
use operations::{Databases, advice::Advisor, shop::client::Server};
use tokio::sync::watch;

use crate::access::Access;

/// The systems that the console connects to, and its access rules.
pub struct Options {
    /// The access rules.
    pub access: Access,
    /// The databases with the outboxes and inboxes. They change as tenants come and go.
    pub databases: watch::Receiver<Arc<Databases>>,
    /// Builds the options of advised commands. Its `config` is the publisher's settings file, which `doctor` checks.
    pub advisor: Advisor,
    /// The Kafka brokers and credentials.
    pub kafka: KafkaOptions,
    /// The address of order-service. The console calls it only if `databases` are the shop's databases.
    pub order_service: Server,
    /// The base URL of links to Jaeger. If it is empty, the pages have no such links.
    pub jaeger: String,
    /// The URLs of the consumers' admin ports, which serve their metrics.
    pub metrics: Vec<url::Url>,
}

impl Options {
    /// The databases that exist now.
    pub(crate) fn databases(&self) -> Arc<Databases> {
        Arc::clone(&self.databases.borrow())
    }
}
