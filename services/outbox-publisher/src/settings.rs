//! The publisher's settings.

use std::{collections::BTreeMap, path::Path, time::Duration};

use messaging::KafkaOptions;
use relay::{Delivery, WantedMode};
use runtime::AdminOptions;
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

/// The name of the source that `DATABASE_URL` sets.
pub(crate) const DEFAULT_SOURCE: &str = "default";

/// Everything that can be set.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// How long the process has to drain.
    pub drain_grace_ms: u64,
    /// The admin port.
    pub admin: AdminOptions,
    /// Where the records go.
    pub kafka: KafkaOptions,
    /// Where the rows come from, by name.
    pub sources: BTreeMap<String, SourceSettings>,
    /// How the relay works.
    pub relay: relay::Options,
    /// How the outboxes' tables are kept.
    pub upkeep: relay::UpkeepOptions,
}

impl Settings {
    /// For a connection to `source` that bypasses its pooler.
    pub(crate) fn direct_session(&self, source: &SourceSettings) -> outbox::SessionOptions {
        outbox::SessionOptions {
            url: crate::publish::of_settings("", source).direct_url,
            connect_timeout: Duration::from_millis(self.relay.connect_timeout_ms),
            idle_in_transaction_timeout: Duration::from_millis(self.relay.idle_in_transaction_timeout_ms),
            keepalive: Duration::from_millis(self.relay.keepalive_ms),
            prepared: true,
            pooled: false,
        }
    }
}

/// [`Settings`] and the keys that were added after its fields were released.
#[derive(Debug)]
#[non_exhaustive]
pub struct AllSettings {
    /// The keys of version 1.0.0.
    pub base: Settings,
    /// The partition count that each topic must have: the shop's topics, and those in `kafka.topic_partitions`.
    pub topic_partitions: BTreeMap<String, usize>,
}

impl From<Settings> for AllSettings {
    fn from(base: Settings) -> Self {
        let topic_partitions =
            events::topic::ALL.map(|topic| (topic.to_owned(), base.kafka.partitions)).into();
        Self { base, topic_partitions }
    }
}

/// One outbox.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSettings {
    /// Of its database.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub url: SecretString,
    /// Whether to listen for wake-ups.
    pub listen: bool,
    /// Of the same database, past a pooler; empty: `url`.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub direct_url: SecretString,
    /// Whether statements are prepared.
    pub prepared_statements: bool,
    /// How many workers it gets.
    pub workers: usize,
    /// What a reader of the topics meets.
    pub delivery: Delivery,
    /// How its rows are found.
    pub mode: WantedMode,
}

/// Loads the settings from the defaults, `file` and the environment. If they name no source, `DATABASE_URL` is the
/// only source, and `KAFKA_BROKERS` replaces the default brokers.
///
/// # Errors
/// All misspelt keys and misfit values at once.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    Ok(load_all(file)?.base)
}

/// Like [`load`], with every setting.
///
/// # Errors
/// As [`load`].
pub fn load_all(file: Option<&Path>) -> Result<AllSettings, settings::Error> {
    let configured = read(file, std::env::vars())?;
    let has_url = configured.base.sources.values().any(|source| !source.url.expose_secret().is_empty());
    let Some(url) = std::env::var("DATABASE_URL").ok().filter(|_| !has_url) else { return Ok(configured) };

    url.parse::<database::ConnectionString>().map_err(|why| invalid("DATABASE_URL", why))?;
    let source = (format!("BREW__SOURCES__{DEFAULT_SOURCE}__URL"), url);
    let mut single = read(file, std::env::vars().chain([source]))?;
    if let Ok(brokers) = std::env::var("KAFKA_BROKERS")
        && single.base.kafka.brokers == read(None, [])?.base.kafka.brokers
    {
        single.base.kafka.brokers =
            messaging::parse_brokers(&brokers).map_err(|why| invalid("KAFKA_BROKERS", why))?;
    }
    Ok(single)
}

fn read(
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<AllSettings, settings::Error> {
    let mut values: serde_json::Value = settings::load(include_str!("../config/default.toml"), file, env)?;
    let list = values["kafka"]
        .as_object_mut()
        .and_then(|kafka| kafka.remove("topic_partitions"))
        .unwrap_or_default();
    let mut all = AllSettings::from(serde_path_to_error::deserialize::<_, Settings>(values)?);
    for entry in list.as_str().unwrap_or_default().split(',').map(str::trim).filter(|entry| !entry.is_empty())
    {
        let (topic, count) = entry.split_once('=').unwrap_or_default();
        let count =
            count.trim().parse().ok().filter(|count| *count > 0 && events::topic::is_name(topic.trim()));
        let count = count.ok_or_else(|| {
            invalid("kafka.topic_partitions", format_args!("{entry:?} must be TOPIC=PARTITIONS"))
        })?;
        all.topic_partitions.insert(topic.trim().to_owned(), count);
    }
    Ok(all)
}

fn invalid(name: &str, why: impl std::fmt::Display) -> settings::Error {
    settings::Error::Invalid(vec![format!("`{name}`: {why}")])
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_library_has_the_same_defaults() {
        assert_eq!(super::load(None).unwrap().upkeep, relay::UpkeepOptions::default());
        assert_eq!(super::load(None).unwrap().relay, relay::Options::default());
    }
}
