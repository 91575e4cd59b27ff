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
    const DEFAULTS: &str = include_str!("../config/default.toml");
    let configured: Settings = settings::load(DEFAULTS, file, std::env::vars())?;
    let has_url = configured.sources.values().any(|source| !source.url.expose_secret().is_empty());
    let Some(url) = std::env::var("DATABASE_URL").ok().filter(|_| !has_url) else { return Ok(configured) };

    let invalid =
        |name, why: &dyn std::fmt::Display| settings::Error::Invalid(vec![format!("`{name}`: {why}")]);
    url.parse::<database::ConnectionString>().map_err(|why| invalid("DATABASE_URL", &why))?;
    let source = (format!("BREW__SOURCES__{DEFAULT_SOURCE}__URL"), url);
    let mut single: Settings = settings::load(DEFAULTS, file, std::env::vars().chain([source]))?;
    if let Ok(brokers) = std::env::var("KAFKA_BROKERS")
        && single.kafka.brokers == settings::load::<Settings>(DEFAULTS, None, [])?.kafka.brokers
    {
        single.kafka.brokers =
            messaging::parse_brokers(&brokers).map_err(|why| invalid("KAFKA_BROKERS", &why))?;
    }
    Ok(single)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_library_has_the_same_defaults() {
        assert_eq!(super::load(None).unwrap().upkeep, relay::UpkeepOptions::default());
        assert_eq!(super::load(None).unwrap().relay, relay::Options::default());
    }
}
