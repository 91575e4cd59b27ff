//! The console's configuration.

use messaging::KafkaOptions;
use operations::{Databases, shop::client::Server};

use crate::access::Access;

/// The systems that the console connects to, and its access rules.
pub struct Options {
    /// The rules for who may use the console.
    pub access: Access,
    /// The databases with the outboxes and inboxes.
    pub databases: Databases,
    /// The Kafka brokers and credentials.
    pub kafka: KafkaOptions,
    /// The address of order-service. The console calls it only if `databases` are the shop's databases.
    pub order_service: Server,
    /// The base URL of links to Jaeger. If it is empty, the pages have no such links.
    pub jaeger: String,
    /// The URLs of the consumers' admin ports, which serve their metrics.
    pub metrics: Vec<url::Url>,
}
