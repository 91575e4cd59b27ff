//! The layouts that an outbox takes over from the relay that it replaces.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::Binding;
use crate::quote::quoted;

/// The layouts in which an earlier relay has placed its records. A bridge or an adoption stores them before any of its
/// rows reaches the outbox, because a publisher would otherwise bind the topics with its own partitioner.
#[derive(Debug, Default)]
pub struct Inherited {
    /// The id of the topics' cluster, if the brokers report one.
    pub cluster: Option<String>,
    /// The layouts, by topic name.
    pub topics: BTreeMap<String, Binding<'static>>,
}

impl Inherited {
    /// Returns the statement that binds the outbox in `schema`, which is a quoted name. Without a topic, it leaves the
    /// cluster unbound too.
    pub(crate) fn bind_sql(&self, schema: &str) -> String {
        if self.topics.is_empty() {
            return String::new();
        }

        let nullable = |text: Option<String>| text.as_deref().map_or("null::text".to_owned(), quoted);
        let row = |(name, binding): (&String, &Binding<'_>)| {
            let id = nullable(binding.topic_id.map(|id| Uuid::from_u128(id).to_string()));
            format!("({}, {id}, {}, {})", quoted(name), binding.partitions, quoted(binding.partitioner))
        };
        format!(
            include_str!("../../sql/kafka/bind_inherited.sql"),
            schema = schema,
            cluster = nullable(self.cluster.clone()),
            rows = Vec::from_iter(self.topics.iter().map(row)).join(", "),
        )
    }
}
