//! Checks in Postgres and Kafka whether a part of the pipeline is down.

use std::fmt;

use messaging::{KafkaOptions, group::Group};
use sea_orm::DatabaseConnection;

use crate::store::pipeline;

#[derive(PartialEq, Eq)]
enum Outage {
    Outbox,
    Kafka,
    Consumer(String),
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outbox => write!(f, "the outbox is paused or has no publisher"),
            Self::Kafka => write!(f, "Kafka does not answer"),
            Self::Consumer(group) => write!(f, "the consumer group {group} has no member"),
        }
    }
}

pub(crate) struct Outages {
    kafka: KafkaOptions,
    groups: Vec<String>,
    /// Created when it is first needed, because most replicas never see a stalled backlog.
    client: Option<Group>,
    logged: Option<Outage>,
}

impl Outages {
    /// `groups` are the consumer groups that every order must pass.
    pub(crate) fn new(kafka: &KafkaOptions, groups: Vec<String>) -> Self {
        Self { kafka: kafka.clone(), groups, client: None, logged: None }
    }

    pub(super) async fn is_reported(&mut self, db: &DatabaseConnection) -> bool {
        let found = self.find(db).await;
        if let Some(outage) = found.as_ref().filter(|_| found != self.logged) {
            tracing::warn!(%outage, "only orders.max_open limits new orders during this outage");
        }

        self.logged = found;
        self.logged.is_some()
    }

    /// A check that the service is not authorized to make does not count as an outage.
    async fn find(&mut self, db: &DatabaseConnection) -> Option<Outage> {
        match database::with_timeout(pipeline::is_outbox_stopped(db)).await {
            Ok(true) => return Some(Outage::Outbox),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "failed to read the outbox's state"),
        }

        if self.client.is_none() {
            match Group::new(&self.kafka, "brew-reader") {
                Ok(client) => self.client = Some(client),
                Err(error) => {
                    tracing::warn!(error = telemetry::chain(&error), "cannot check Kafka for an outage")
                }
            }
        }
        let client = self.client.as_ref()?;
        for group in &self.groups {
            match client.has_members(group).await {
                Ok(true) => {}
                Ok(false) => return Some(Outage::Consumer(group.clone())),
                Err(error) if error.is_denial() => {
                    tracing::debug!(group, "may not describe the consumer group")
                }
                Err(_) => return Some(Outage::Kafka),
            }
        }
        None
    }
}
