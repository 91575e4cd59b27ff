//! Explains why a small cluster has no coordinators. Kafka itself only lets the requests time out.

use std::time::Duration;

use rdkafka::admin::{AdminOptions, ResourceSpecifier};

use crate::{Error, KafkaOptions, admin, plain_client::admin_client};

const TIMEOUT: Duration = Duration::from_secs(3);

/// A topic that the brokers create when a client first needs it.
#[derive(Clone, Copy)]
pub enum InternalTopic {
    /// Consumer groups need it.
    Offsets,
    /// Exactly-once delivery needs it.
    Transactions,
}

impl InternalTopic {
    fn name(self) -> &'static str {
        match self {
            Self::Offsets => "__consumer_offsets",
            Self::Transactions => "__transaction_state",
        }
    }

    /// The brokers' settings that must not exceed the number of brokers.
    fn settings(self) -> &'static [&'static str] {
        match self {
            Self::Offsets => &["offsets.topic.replication.factor"],
            Self::Transactions => {
                &["transaction.state.log.replication.factor", "transaction.state.log.min.isr"]
            }
        }
    }

    /// Returns an error that names the settings, if the cluster has too few brokers to create this topic. Returns
    /// `None` also if the settings cannot be read, which needs DescribeConfigs on the cluster.
    pub async fn replication_problem(self, options: &KafkaOptions) -> Option<Error> {
        if admin::topics(options, TIMEOUT).await.ok()?.contains_key(self.name()) {
            return None;
        }
        let brokers = admin::broker_ids(options, TIMEOUT).await.ok()?;
        let broker = ResourceSpecifier::Broker(*brokers.first()?);

        let admin = admin_client(options).await.ok()?;
        let found =
            admin.describe_configs([&broker], &AdminOptions::new().request_timeout(Some(TIMEOUT))).await;
        // Closing the client blocks.
        tokio::task::spawn_blocking(move || drop(admin)).await.ok()?;
        let config = found.ok()?.pop()?.ok()?;

        let count = brokers.len();
        let value = |name: &str| config.get(name)?.value.as_deref()?.parse::<usize>().ok();
        let too_high =
            Vec::from_iter(self.settings().iter().copied().filter(|name| value(name) > Some(count)));
        (!too_high.is_empty()).then(|| Error::Configuration {
            topic: self.name().to_owned(),
            problem: format!(
                "{count} broker(s) cannot create it; start the others, or set {} to {count} on the brokers",
                too_high.join(" and ")
            ),
        })
    }
}
