//! Kafka connection settings, and the librdkafka configuration that Brew derives from them.

use std::collections::BTreeMap;

use rdkafka::ClientConfig;
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    Partitioner,
    login::{Login, SECRET_PROPERTIES, secret_source},
};

/// The extra clients take the first client's place, so a single one would gain nothing.
pub(crate) const MIN_CLIENTS: usize = 2;

/// The connection settings that producers, consumers and admin clients share.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaOptions {
    /// The bootstrap brokers, as comma-separated `host:port` entries.
    #[serde(deserialize_with = "checked_brokers")]
    pub brokers: String,
    /// The maximum size of a record in bytes, including its key and headers. Topics are created with this limit.
    pub max_message_bytes: usize,
    /// The partition count of a new topic.
    pub partitions: usize,
    /// Additional librdkafka properties, such as `security_protocol`, `sasl_username` or `compression_type`. Their
    /// names are written with `_` in place of `.`. A property cannot be set here if Brew's guarantees depend on it.
    ///
    /// Brew adds `sasl_password_file` and `sasl_password_command` for a password that changes, and `sasl_token_file`
    /// and `sasl_token_command` for an OAUTHBEARER token. `max_extra_clients` limits the clients that the producers
    /// of this process add under load. `inherit_min_insync_replicas` accepts the broker's value for a new topic, if the
    /// broker refuses Brew's, and skips `doctor`'s check of replication.
    #[serde(deserialize_with = "checked_properties")]
    pub client: BTreeMap<String, SecretString>,
}

impl PartialEq for KafkaOptions {
    fn eq(&self, other: &Self) -> bool {
        fn fields(options: &KafkaOptions) -> impl PartialEq {
            let KafkaOptions { brokers, max_message_bytes, partitions, client } = options;
            let client: Vec<_> = client.iter().map(|(key, value)| (key, value.expose_secret())).collect();
            (brokers, max_message_bytes, partitions, client)
        }
        fields(self) == fields(other)
    }
}

/// The librdkafka properties that `kafka.client` cannot override, including their aliases. Brew's ordering, acks,
/// offset handling and size limits depend on them.
const FIXED: &str = "
    acks request.required.acks enable.idempotence enable.gapless.guarantee max.in.flight
    max.in.flight.requests.per.connection retries message.send.max.retries message.timeout.ms delivery.timeout.ms
    queuing.strategy delivery.report.only.error message.max.bytes batch.size transactional.id
    transaction.timeout.ms bootstrap.servers metadata.broker.list group.id group.instance.id
    group.protocol partition.assignment.strategy enable.auto.commit auto.commit.enable enable.auto.offset.store
    offset.store.method auto.offset.reset isolation.level enable.partition.eof statistics.interval.ms
    test.mock.num.brokers";

/// Brew interprets these properties of `kafka.client` itself, and does not pass them to librdkafka.
const OWN_PROPERTIES: [&str; 4] = [PARTITIONER, CREATE_TOPICS, MAX_EXTRA_CLIENTS, INHERIT_MIN_IN_SYNC];
const PARTITIONER: &str = "partitioner";
pub(crate) const CREATE_TOPICS: &str = "allow.auto.create.topics";
const MAX_EXTRA_CLIENTS: &str = "max.extra.clients";
const INHERIT_MIN_IN_SYNC: &str = "inherit.min.insync.replicas";

/// Translates a `kafka.client` key into its librdkafka property name. Returns `None` if the property is in [`FIXED`].
/// Some properties have two names. For those, this function returns the name that Brew itself uses, so that the user's
/// value replaces Brew's default.
fn property(key: &str) -> Option<String> {
    let name = key.replace('_', ".");
    match name.trim_start_matches("topic.") {
        "log.level" => Some("log_level".to_owned()),
        "compression.codec" => Some("compression.type".to_owned()),
        "queue.buffering.max.ms" => Some("linger.ms".to_owned()),
        "max.partition.fetch.bytes" => Some("fetch.message.max.bytes".to_owned()),
        plain @ (PARTITIONER | CREATE_TOPICS) => Some(plain.to_owned()),
        plain if FIXED.split_whitespace().any(|fixed| fixed == plain) => None,
        _ => Some(name),
    }
}

/// Ends the refusal of a property that a Java application's settings often have.
fn substitute(key: &str) -> &'static str {
    match key.replace('_', ".").as_str() {
        "acks" | "enable.idempotence" => {
            "; remove it, since Brew's producers are idempotent and use acks=all"
        }
        "bootstrap.servers" => "; set kafka.brokers or KAFKA_BROKERS instead",
        "max.request.size" | "message.max.bytes" => "; set kafka.max_message_bytes instead",
        "sasl.jaas.config" => "; set sasl_username and sasl_password instead",
        "ssl.truststore.location" => "; export the certificates as PEM, and set ssl_ca_location instead",
        name if FIXED.split_whitespace().any(|fixed| fixed == name) => "; remove it",
        _ => "",
    }
}

fn checked_properties<'de, D: Deserializer<'de>>(
    settings: D,
) -> Result<BTreeMap<String, SecretString>, D::Error> {
    let settings = BTreeMap::<String, SecretString>::deserialize(settings)?;
    let mut secret_key = None;
    for (key, value) in &settings {
        let refuse = |problem| D::Error::custom(format!("`{key}` {problem}{}", substitute(key)));
        let name =
            property(key).ok_or_else(|| refuse("cannot be changed, because Brew's guarantees rest on it"))?;
        if name == PARTITIONER && Partitioner::from_property(value.expose_secret()).is_none() {
            return Err(refuse("must be murmur2_random or consistent_random"));
        }
        if name == MAX_EXTRA_CLIENTS {
            value.expose_secret().parse::<u8>().map_err(|_| refuse("must be a number from 0 to 255"))?;
            continue;
        }
        if name == INHERIT_MIN_IN_SYNC {
            value.expose_secret().parse::<bool>().map_err(|_| refuse("must be true or false"))?;
            continue;
        }
        if SECRET_PROPERTIES.contains(&name.as_str()) {
            secret_source(&name, value.expose_secret()).ok_or_else(|| refuse("must have balanced quotes"))?;
            if let Some(other) = secret_key.replace(key) {
                return Err(D::Error::custom(format!("`{key}` and `{other}` cannot both be set")));
            }
            continue;
        }
        let accepted = ClientConfig::new().set(name, value.expose_secret()).create_native_config();
        accepted.map_err(|_| refuse("is not a librdkafka property, or has an invalid value"))?;
    }
    Ok(settings)
}

/// Converts a list of brokers into the comma-separated form that librdkafka expects. The entries of `text` may be
/// separated by commas, semicolons or whitespace.
///
/// # Errors
/// Returns an error if the list is empty or an entry is malformed. An entry must be `host` or `host:port`, with an
/// optional protocol prefix.
pub fn parse_brokers(text: &str) -> Result<String, &'static str> {
    const RULE: &str =
        "expected host:port, or several separated by commas; TLS and logins go in `kafka.client`";
    let mut brokers = Vec::new();
    for entry in text.split([',', ';', ' ', '\t', '\r', '\n']).filter(|entry| !entry.is_empty()) {
        let entry = entry.trim_start_matches("kafka://").trim_start_matches("tcp://").trim_end_matches('/');
        // Keep a protocol prefix such as `ssl://`, because librdkafka checks it against `security.protocol`.
        let (listener, address) = entry.split_once("://").unwrap_or(("plaintext", entry));
        let (host, port) =
            address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "9092"));
        let is_valid = ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"]
            .contains(&&*listener.to_lowercase())
            && !address.is_empty()
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]%".contains(c))
            && port.parse::<u16>().is_ok();
        brokers.push(is_valid.then_some(entry).ok_or(RULE)?);
    }
    if brokers.is_empty() { Err(RULE) } else { Ok(brokers.join(",")) }
}

fn checked_brokers<'de, D: Deserializer<'de>>(setting: D) -> Result<String, D::Error> {
    parse_brokers(&String::deserialize(setting)?).map_err(D::Error::custom)
}

impl KafkaOptions {
    /// Settings for brokers without authentication, with Brew's default size limit and partition count.
    #[must_use]
    pub fn new(brokers: impl Into<String>) -> Self {
        Self { brokers: brokers.into(), max_message_bytes: 1_000_000, partitions: 6, client: BTreeMap::new() }
    }

    /// The first entry of `brokers`. Spans report it as the server address.
    #[must_use]
    pub fn first_broker(&self) -> &str {
        self.brokers.split(',').next().unwrap_or_default()
    }

    /// The partitioner that `kafka.client.partitioner` names, or the default.
    #[must_use]
    pub fn partitioner(&self) -> Partitioner {
        self.explicit_partitioner().unwrap_or_default()
    }

    /// The partitioner that `kafka.client.partitioner` names, if it is set.
    #[must_use]
    pub fn explicit_partitioner(&self) -> Option<Partitioner> {
        self.value_of(PARTITIONER).and_then(Partitioner::from_property)
    }

    /// Whether `kafka.client.allow_auto_create_topics` is true. A publisher then creates missing topics.
    #[must_use]
    pub fn creates_topics(&self) -> bool {
        self.value_of(CREATE_TOPICS).is_some_and(|value| ["true", "t", "1"].contains(&&*value.to_lowercase()))
    }

    pub(crate) fn inherits_min_in_sync(&self) -> bool {
        self.value_of(INHERIT_MIN_IN_SYNC) == Some("true")
    }

    pub(crate) fn max_extra_clients(&self) -> Option<usize> {
        self.value_of(MAX_EXTRA_CLIENTS)?.parse().ok()
    }

    /// The settings for redrives and dead letters, whose writers do not know the publisher's codec. Every client reads
    /// gzip, whereas KafkaJS stops at LZ4. An uncompressed copy could exceed the broker's limit.
    pub(crate) fn for_copies(&self) -> Self {
        let mut options = self.clone();
        if self.value_of("compression.type").is_none() {
            options.client.insert("compression_type".to_owned(), "gzip".into());
        }
        options
    }

    /// The librdkafka properties in `kafka.client`, with their values.
    fn properties(&self) -> impl Iterator<Item = (String, &str)> {
        self.client.iter().filter_map(|(key, value)| Some((property(key)?, value.expose_secret())))
    }

    /// The value that `kafka.client` gives to the librdkafka property `wanted`.
    #[must_use]
    pub fn value_of(&self, wanted: &str) -> Option<&str> {
        self.properties().find(|(name, _)| name == wanted).map(|(_, value)| value)
    }

    pub(crate) fn client(&self, client_id: &str) -> ClientConfig {
        // If librdkafka initialized OpenSSL, an exit would free OpenSSL's state while librdkafka's threads use it.
        openssl::init();

        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", parse_brokers(&self.brokers).as_ref().unwrap_or(&self.brokers))
            .set("client.id", client_id)
            .set(CREATE_TOPICS, "false")
            // Disable client metrics. Otherwise librdkafka records every request in histograms, in case a broker asks
            // for them.
            .set("enable.metrics.push", "false")
            .set("socket.keepalive.enable", "true")
            .set("socket.nagle.disable", "true")
            .set("reconnect.backoff.max.ms", "2000");
        self.with_overrides(config)
    }

    /// The configuration of a client that stays connected and does not produce. It notices silent connections one after
    /// another, each when a request times out. The default of a minute would add up to several.
    pub(crate) fn long_lived_client(&self, client_id: &str) -> ClientConfig {
        let mut config = self.client(client_id);
        config.set("socket.timeout.ms", "10000");
        self.with_overrides(config)
    }

    /// Applies the user's librdkafka properties from the `kafka.client` setting on top of Brew's defaults in `config`.
    pub(crate) fn with_overrides(&self, mut config: ClientConfig) -> ClientConfig {
        let is_brews = |name: &str| OWN_PROPERTIES.contains(&name) || SECRET_PROPERTIES.contains(&name);
        let passed = self.properties().filter(|(name, _)| !is_brews(name));
        config.extend(passed.map(|(name, value)| (name, value.to_owned())));
        config
            .extend(Login::of(self).first_password().map(|password| ("sasl.password".to_owned(), password)));
        config
    }

    /// Builds the producer's configuration. `docs/design/producer.md` explains how these settings keep records in order
    /// and prevent acks for records that were never stored.
    pub(crate) fn producer(&self, client_id: &str) -> ClientConfig {
        // Without a linger, a partition's records often take two requests. If no pool can take over, that costs a
        // third of the rate to a slow broker.
        let is_pool_off = self.max_extra_clients().is_some_and(|limit| limit < MIN_CLIENTS);
        let linger_ms = if is_pool_off { "5" } else { "0" };

        let mut config = self.client(client_id);
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("max.in.flight.requests.per.connection", "1")
            .set("enable.gapless.guarantee", "true")
            .set("message.timeout.ms", "0")
            .set(PARTITIONER, self.partitioner().property())
            .set("linger.ms", linger_ms)
            .set("compression.type", "lz4")
            .set("message.max.bytes", self.max_message_bytes.to_string())
            .set("batch.size", (self.max_message_bytes / 2).to_string())
            .set("queue.buffering.max.messages", "100000")
            .set("queue.buffering.max.kbytes", "65536")
            .set("topic.metadata.propagation.max.ms", "5000");
        self.with_overrides(config)
    }
}

#[cfg(test)]
mod tests {
    use serde::de::{IntoDeserializer, value};

    use super::*;

    #[test]
    fn valid_broker_lists_are_normalised_and_malformed_ones_are_rejected() {
        for text in ["a:1 b", "a:1;b", "kafka://a:1, kafka://b/\n"] {
            assert_eq!(parse_brokers(text).as_deref(), Ok("a:1,b"));
        }
        for text in ["[::1]:9092", "[::1]", "SASL_SSL://a:1"] {
            assert_eq!(parse_brokers(text).as_deref(), Ok(text));
        }
        for text in ["", " , ", "a:port", "https://a", "user:secret@a:1", "[\"a:1\"]"] {
            assert!(parse_brokers(text).is_err(), "{text}");
        }
    }

    #[test]
    fn librdkafka_property_is_rejected_if_it_is_invalid_or_reserved() {
        let checked = |key: &str, value: &str| -> Result<_, value::Error> {
            checked_properties(BTreeMap::from([(key, value)]).into_deserializer())
        };
        for key in ["compression_type", "compression_codec"] {
            let options = KafkaOptions { client: checked(key, "none").unwrap(), ..KafkaOptions::new("a") };
            assert_eq!(
                options.producer("test").create_native_config().unwrap().get("compression.codec").unwrap(),
                "none"
            );
        }
        for key in
            ["acks", "topic_request_required_acks", "max_in_flight", "no_such_thing", "compression_type"]
        {
            assert!(checked(key, "1").unwrap_err().to_string().contains(key));
        }
        assert!(checked("acks", "all").unwrap_err().to_string().contains("remove it"));
        assert!(checked("sasl.jaas.config", "secret").unwrap_err().to_string().contains("set sasl_username"));
        assert!(checked("sasl_token_command", "'open").unwrap_err().to_string().contains("balanced quotes"));
        assert!(checked("max_extra_clients", "-1").unwrap_err().to_string().contains("from 0 to 255"));
        assert!(checked("partitioner", "random").unwrap_err().to_string().contains("must be murmur2_random"));
    }
}
