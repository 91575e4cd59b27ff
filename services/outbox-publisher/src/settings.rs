//! The publisher's settings.

use std::{collections::BTreeMap, path::Path};

use messaging::KafkaOptions;
use relay::{Delivery, WantedMode};
use runtime::AdminOptions;
use secrecy::SecretString;
use serde::Deserialize;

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

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// All misspelt keys and misfit values at once.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    settings::load(include_str!("../config/default.toml"), file, std::env::vars())
}

#[cfg(test)]
mod tests {
    #[test]
    fn who_lifts_the_relay_has_the_same_figures() {
        assert_eq!(super::load(None).unwrap().relay, relay::Options::default());
    }
}
