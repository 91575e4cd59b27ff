//! Derives the settings of a source in connector mode from its connector's file.

use std::{path::Path, sync::Arc};

use messaging::{KafkaOptions, admin::TopicGroup};
use outbox::{drift::MIGRATE, shell_word};

use super::{Refusal, options::Connector, refuse, router::EventRouter, topic_groups};
use crate::names;

/// The default `max.request.size` of Kafka's Java producer, plus the overhead that Brew's producer adds to a record.
const MAX_MESSAGE_BYTES: usize = (1 << 20) + 1024;

/// libpq's parameters, and the options under `database.` or `driver.` that have their values.
const CONNECTION: [(&str, &str); 9] = [
    ("host", "hostname"),
    ("port", "port"),
    ("user", "user"),
    ("password", "password"),
    ("dbname", "dbname"),
    ("sslmode", "sslmode"),
    ("sslrootcert", "sslrootcert"),
    ("sslcert", "sslcert"),
    ("sslkey", "sslkey"),
];

#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) connector: Connector,
    /// The command that upgrades the spill.
    pub(crate) migrate_command: String,
    pub(super) router: Arc<EventRouter>,
    topic_groups: Vec<TopicGroup>,
}

impl Source {
    pub(crate) fn read(path: &Path) -> Result<Self, Refusal> {
        let mut connector = Connector::read(path)?;
        for option in [
            "plugin.name",
            "publication.name",
            "producer.override.compression.type",
            "producer.override.max.request.size",
        ] {
            connector.resolved(option)?;
        }

        let topic_groups = match topic_groups::read(&connector) {
            Ok(groups) => groups,
            Err(refusal) => {
                connector.objections.push(format!("{refusal}; new topics would get the broker's defaults"));
                vec![topic_groups::broker_defaults(&connector)?]
            }
        };
        let router = Arc::new(EventRouter::new(&connector)?);
        Ok(Self { connector, migrate_command: MIGRATE.to_owned(), router, topic_groups })
    }

    /// Reads the file of `--debezium`. That option can supply the database and the schema, so `migrate` needs it too.
    pub(crate) fn from_option(path: &Path) -> Result<Self, Refusal> {
        let migrate_command = format!("{MIGRATE} --debezium {}", shell_word(&path.to_string_lossy()));
        Ok(Self { migrate_command, ..Self::read(path)? })
    }

    pub(crate) fn for_relay(&self) -> relay::connector::Connector {
        relay::connector::Connector {
            definition: self.connector.definition(),
            outbox_name: names::derive(&self.default_schema()),
            migrate_command: self.migrate_command.clone(),
            router: self.router.clone(),
            topic_groups: self.topic_groups.clone(),
        }
    }

    pub(crate) fn default_schema(&self) -> String {
        format!("brew_{:.58}", self.connector.slot())
    }

    /// Returns the connector's own login as a libpq connection string.
    pub(crate) fn database_url(&self) -> Result<String, Refusal> {
        self.connector.get("database.hostname").ok_or_else(|| refuse("database.hostname", "is missing"))?;
        let read = |option: &str| {
            let of_driver = self.connector.resolved(&format!("driver.{option}"))?;
            Ok(self.connector.resolved(&format!("database.{option}"))?.or(of_driver))
        };
        for option in ["ssl", "sslfactory", "sslhostnameverifier", "sslpassword"] {
            if read(option)?.is_some() {
                return Err(refuse(option, "is a TLS option that only Java's driver understands"));
            }
        }
        let mut url = String::new();
        for (parameter, option) in CONNECTION {
            if let Some(value) = read(option)? {
                url += &format!("{parameter}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
            }
        }
        Ok(url)
    }

    /// Replaces Brew's defaults with the connector's, because consumers may depend on them.
    pub(crate) fn kafka(&self, configured: &KafkaOptions) -> KafkaOptions {
        let mut kafka = configured.clone();
        let compression = self.connector.get("producer.override.compression.type").unwrap_or("none");
        if configured.value_of("compression.type").is_none() {
            kafka.client.insert("compression.type".to_owned(), compression.into());
        }
        if kafka.max_message_bytes == KafkaOptions::new("").max_message_bytes {
            let limit =
                self.connector.get("producer.override.max.request.size").and_then(|size| size.parse().ok());
            kafka.max_message_bytes = limit.unwrap_or(MAX_MESSAGE_BYTES);
        }
        kafka
    }
}
