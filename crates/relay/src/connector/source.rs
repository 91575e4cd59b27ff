//! What the relay needs in order to replace one Debezium connector.

use std::sync::Arc;

use messaging::admin::TopicGroup;
use outbox::connector::Definition;

use super::event::Router;

/// A source in connector mode.
#[derive(Debug)]
pub struct Connector {
    /// The slot, the publication and the tables.
    pub definition: Definition,
    /// The name that a new spill gets.
    pub outbox_name: String,
    /// The command that upgrades the spill, for an operator.
    pub migrate_command: String,
    /// Maps rows to events.
    pub router: Arc<dyn Router>,
    /// The settings of new topics. Without groups, the broker decides whether it creates a missing topic.
    pub topic_groups: Vec<TopicGroup>,
}
