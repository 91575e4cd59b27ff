//! How to reach Kafka.

use std::collections::BTreeMap;

use rdkafka::ClientConfig;
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, de::Error as _};

/// How to reach Kafka, for producers, consumers and administration alike.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaOptions {
    /// `host:port`, several separated by commas.
    pub brokers: String,
    /// Largest record, key, value and headers together, in bytes; the topics are declared with it.
    pub max_message_bytes: usize,
    /// How many partitions each event topic has. Frozen: a change moves aggregates between partitions.
    pub partitions: usize,
    /// How to log in, as librdkafka names it, with `_` for `.`: `security_protocol`, `sasl_username`,
    /// `ssl_ca_location`. Nothing else: order and acks rest on the rest.
    #[serde(deserialize_with = "logins")]
    pub client: BTreeMap<String, SecretString>,
}

/// How the names begin of what may be set.
const LOGIN: [&str; 6] = ["security_", "sasl_", "ssl_", "enable_ssl_", "enable_sasl_", "broker_address_"];

fn is_login(name: &str) -> bool {
    LOGIN.iter().any(|begin| name.starts_with(begin))
}

fn logins<'de, D: Deserializer<'de>>(settings: D) -> Result<BTreeMap<String, SecretString>, D::Error> {
    let settings = BTreeMap::<String, SecretString>::deserialize(settings)?;
    match settings.keys().find(|name| !is_login(name)) {
        Some(name) => Err(D::Error::custom(format!("`{name}` must start with one of {}", LOGIN.join(", ")))),
        None => Ok(settings),
    }
}

impl KafkaOptions {
    /// Brokers that ask for no login, with topics as Brew's own are.
    #[must_use]
    pub fn new(brokers: impl Into<String>) -> Self {
        let (brokers, client) = (brokers.into(), BTreeMap::new());
        Self { brokers, max_message_bytes: 1_000_000, partitions: 6, client }
    }

    /// The first of `brokers`: what a span calls the server.
    #[must_use]
    pub fn first_broker(&self) -> &str {
        self.brokers.split(',').next().unwrap_or_default()
    }

    pub(crate) fn client(&self, client_id: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        for (name, value) in self.client.iter().filter(|(name, _)| is_login(name)) {
            config.set(name.replace('_', "."), value.expose_secret());
        }
        config
            .set("bootstrap.servers", &self.brokers)
            .set("client.id", client_id)
            .set("allow.auto.create.topics", "false")
            // Else each request is entered into histograms for brokers that might ask (docs/decisions/0021).
            .set("enable.metrics.push", "false")
            .set("socket.keepalive.enable", "true")
            .set("socket.nagle.disable", "true")
            .set("reconnect.backoff.max.ms", "2000");
        config
    }

    /// The producer's settings of `docs/decisions/0003`: all of them are needed for "nothing overtakes a failed
    /// record, and an ack is true".
    pub(crate) fn producer(&self, client_id: &str) -> ClientConfig {
        let mut config = self.client(client_id);
        let fixed: BTreeMap<&str, String> = BTreeMap::from([
            ("enable.idempotence", "true".to_owned()),
            ("acks", "all".to_owned()),
            ("max.in.flight.requests.per.connection", "1".to_owned()),
            ("enable.gapless.guarantee", "true".to_owned()),
            ("message.timeout.ms", "0".to_owned()),
            ("partitioner", "murmur2_random".to_owned()),
            ("linger.ms", "0".to_owned()),
            ("compression.type", "lz4".to_owned()),
            ("message.max.bytes", self.max_message_bytes.to_string()),
            ("batch.size", (self.max_message_bytes / 2).to_string()),
            ("queue.buffering.max.messages", "100000".to_owned()),
            ("queue.buffering.max.kbytes", "65536".to_owned()),
            ("topic.metadata.propagation.max.ms", "5000".to_owned()),
        ]);
        for (key, value) in fixed {
            config.set(key, value);
        }
        config
    }
}
