//! Loads and validates the publisher's settings. `config/default.toml` documents every key.

use std::{collections::BTreeMap, path::Path, time::Duration};

use database::ConnectionString;
use messaging::KafkaOptions;
use outbox::{
    internal::LockPolicy,
    shared::{Schemas, matching_schemas},
};
use relay::{Delivery, SharedOptions, Source, WantedMode};
use runtime::AdminOptions;
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::compat::{AllSettings, load, load_all};
use crate::{connector, error::Error};

/// The name of the source that `DATABASE_URL` sets.
pub(crate) const DEFAULT_SOURCE: &str = "default";

pub(crate) const IGNORED_BROKERS_FIX: &str = "set BREW__KAFKA__BROKERS instead";

/// The keys that version 1.0.0 had.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The time in which the process must exit after SIGTERM.
    pub drain_grace_ms: u64,
    /// The HTTP server for health checks and metrics.
    pub admin: AdminOptions,
    /// The Kafka cluster to publish to.
    pub kafka: KafkaOptions,
    /// The outboxes to publish, by source name.
    pub sources: BTreeMap<String, SourceSettings>,
    /// The relay's batch sizes, intervals and timeouts.
    pub relay: relay::Options,
    /// Partition maintenance of the outbox tables.
    pub upkeep: relay::UpkeepOptions,
}

impl Settings {
    /// Checks that there is a source, that each source has a URL, and that the values are consistent.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.relay.validate()?;
        self.relay.validate_drain(self.drain_grace_ms)?;
        self.upkeep.validate()?;
        if self.sources.is_empty() {
            return Err(Error::NoSources);
        }
        let conflicts = |source: &SourceSettings| {
            source.mode == WantedMode::Cdc && source.delivery == Delivery::ExactlyOnce
        };
        if let Some((name, _)) = self.sources.iter().find(|(_, source)| conflicts(source)) {
            return Err(Error::ExactlyOnceCdc(name.clone()));
        }
        match self.sources.iter().find(|(_, source)| source.url.expose_secret().is_empty()) {
            Some((name, _)) => Err(Error::NoUrl(name.clone())),
            None => Ok(()),
        }
    }

    /// Returns a warning if `KAFKA_BROKERS` names other brokers than the ones in use.
    pub(crate) fn ignored_brokers(&self) -> Option<String> {
        let given = std::env::var("KAFKA_BROKERS").ok().filter(|given| !given.is_empty())?;
        let brokers = &self.kafka.brokers;
        (messaging::parse_brokers(&given).ok().as_ref() != Some(brokers)).then(|| {
            format!(
                "KAFKA_BROKERS is ignored beside named sources or kafka.brokers, so the brokers are {brokers}"
            )
        })
    }

    /// Expands each source whose URL has a schema pattern, such as `tenant_*`, into one source per currently matching
    /// schema.
    pub(crate) async fn expand_patterns(mut self, which: Schemas) -> Result<Self, Error> {
        let mut sources = BTreeMap::new();
        for (name, source) in &self.sources {
            let expanded = source.expand(name, which).await;
            sources.extend(expanded.map_err(|error| Error::of_source(name, &telemetry::chain(&error)))?);
        }
        self.sources = sources;
        Ok(self)
    }

    /// Returns the options for a Postgres session that bypasses any pooler. The session connects to the `direct_url` of
    /// `source`.
    pub(crate) fn direct_session(&self, source: &SourceSettings) -> outbox::SessionOptions {
        outbox::SessionOptions {
            url: source.relay_source("").direct_url,
            connect_timeout: Duration::from_millis(self.relay.connect_timeout_ms),
            idle_in_transaction_timeout: Duration::from_millis(self.relay.idle_in_transaction_timeout_ms),
            keepalive: Duration::from_millis(self.relay.keepalive_ms),
            prepared: true,
            pooled: false,
        }
    }
}

/// The newer keys, in the tables of `config/default.toml`. A new setting is a field here, and its default in that file.
/// A field in [`Settings`] would break users' struct literals.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Added {
    kafka: AddedToKafka,
    sources: BTreeMap<String, AddedToSource>,
    pub(crate) relay: SharedOptions,
    upkeep: LockPolicy,
}

#[derive(Debug, Deserialize, Serialize)]
struct AddedToKafka {
    topic_partitions: String,
}

#[derive(Debug, Deserialize, Serialize)]
struct AddedToSource {
    debezium: String,
}

/// Everything that the program runs on.
#[doc(hidden)]
pub struct Config {
    pub base: Settings,
    pub(crate) added: Added,
    /// The partition count that each topic must have.
    pub(crate) topic_partitions: BTreeMap<String, usize>,
    /// The connectors of the sources that are in connector mode, by source name.
    pub(crate) connectors: BTreeMap<String, connector::Source>,
}

impl Config {
    #[must_use]
    pub fn has_connector(&self) -> bool {
        !self.connectors.is_empty()
    }

    /// Checks the settings, and returns the relay's options for all outboxes.
    pub(crate) fn shared_options(&self) -> Result<SharedOptions, Error> {
        self.base.validate()?;

        let mut shared = self.added.relay.clone();
        shared.upkeep = self.base.upkeep.clone();
        shared.lock_policy = self.added.upkeep;
        shared.validate()?;
        Ok(shared)
    }
}

/// The settings of one outbox, or of all outboxes whose schemas match a pattern such as `tenant_*`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSettings {
    /// The URL of the outbox's database.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub url: SecretString,
    /// Whether to `LISTEN` for notifications from writers.
    pub listen: bool,
    /// A URL of the same database that bypasses the pooler. If it is empty, `url` is used.
    #[serde(deserialize_with = "database::ConnectionString::checked")]
    pub direct_url: SecretString,
    /// Whether to use prepared statements.
    pub prepared_statements: bool,
    /// The number of relay workers for this outbox.
    pub workers: usize,
    /// The delivery guarantee: at least once or exactly once.
    pub delivery: Delivery,
    /// The publish mode. This either selects polling or CDC, or follows the mode that is stored in the database.
    pub mode: WantedMode,
}

impl SourceSettings {
    /// Whether the URL names a pattern of schemas, such as `?schema=tenant_*`.
    pub(crate) fn is_pattern(&self) -> bool {
        ConnectionString::schema_pattern(self.url.expose_secret()).is_some()
    }

    /// Lists the outboxes of this source, which is called `name`. If the URL has a schema pattern, each outbox is named
    /// `NAME/SCHEMA`.
    pub(crate) async fn expand(
        &self,
        name: &str,
        which: Schemas,
    ) -> Result<Vec<(String, Self)>, outbox::Error> {
        let Some(pattern) = ConnectionString::schema_pattern(self.url.expose_secret()) else {
            return Ok(vec![(name.to_owned(), self.clone())]);
        };
        let source = self.relay_source(name);
        let client = outbox::internal::connect_for_command(&source.direct_url).await?;
        let schemas = matching_schemas(&client, &pattern, which).await?;
        let outbox = |schema: String| {
            let Source { name, url, direct_url, .. } = source.tenant(&schema).ok()?;
            Some((name, Self { url: url.into(), direct_url: direct_url.into(), ..self.clone() }))
        };
        let invalid = outbox::Error::Invalid { field: "the database URL", rule: "accept a schema" };
        schemas.into_iter().map(outbox).collect::<Option<_>>().ok_or(invalid)
    }

    /// Converts these settings to the relay's description of the source `name`.
    pub(crate) fn relay_source(&self, name: &str) -> Source {
        let defaults = Source::new(name, self.url.expose_secret());
        let direct_url = match self.direct_url.expose_secret() {
            "" => defaults.url.clone(),
            direct => direct.to_owned(),
        };
        let Self { listen, prepared_statements: prepared, workers, delivery, mode, .. } = *self;
        Source { direct_url, listen, prepared, workers, delivery, mode, ..defaults }
    }
}

/// Loads the settings, and applies `--debezium` to their only source. The connector then supplies the database URL and
/// the schema, if they are unset.
#[doc(hidden)]
pub fn load_for_connector(file: Option<&Path>, debezium: Option<&Path>) -> Result<Config, settings::Error> {
    let connector =
        debezium.map(connector::Source::read).transpose().map_err(|why| invalid("--debezium", why))?;
    let mut all = read_with_default_source(file, connector.as_ref())?;
    if let Some(connector) = connector {
        let mut sources = all.base.sources.iter_mut();
        let (Some((name, source)), None) = (sources.next(), sources.next()) else {
            return Err(invalid("--debezium", "needs a single source; set sources.NAME.debezium instead"));
        };
        if schema(source).is_none() {
            for url in [&mut source.url, &mut source.direct_url]
                .into_iter()
                .filter(|url| !url.expose_secret().is_empty())
            {
                let with_schema =
                    ConnectionString::with_schema(url.expose_secret(), &connector.default_schema());
                *url = with_schema.map_err(|why| invalid("the database URL", why))?.into();
            }
        }
        all.connectors.insert(name.clone(), connector);
    }
    for (name, source) in all.base.sources.iter().filter(|(name, _)| all.connectors.contains_key(*name)) {
        let rules = [
            (schema(source).is_some() && !source.is_pattern(), "url", "needs its own ?schema="),
            (source.delivery == Delivery::AtLeastOnce, "delivery", "must be at-least-once"),
            (source.mode == WantedMode::AsSet, "mode", "must be as-set"),
        ];
        if let Some((_, key, rule)) = rules.iter().find(|(holds, ..)| !holds) {
            return Err(invalid(&format!("sources.{name}.{key}"), format_args!("{rule} in connector mode")));
        }
    }
    // A connector's topic may have the name of one of the shop's, with another partition count.
    if !all.connectors.is_empty() && all.connectors.len() == all.base.sources.len() {
        let shop_count = all.base.kafka.partitions;
        all.topic_partitions
            .retain(|topic, count| !(events::topic::ALL.contains(&topic.as_str()) && *count == shop_count));
    }
    Ok(all)
}

/// Without any source's URL, `DATABASE_URL` becomes the source `default`, and `KAFKA_BROKERS` the default brokers.
fn read_with_default_source(
    file: Option<&Path>,
    connector: Option<&connector::Source>,
) -> Result<Config, settings::Error> {
    let configured = read(file, settings::environment()?)?;
    let has_url = configured.base.sources.values().any(|source| !source.url.expose_secret().is_empty());
    let url = match (database::internal::url_from_environment(), connector) {
        (Some(url), _) if !has_url => url,
        (_, Some(connector)) if !has_url => connector
            .database_url()
            .map_err(|why| invalid("DATABASE_URL", format_args!("is unset, and {why}")))?,
        _ => return Ok(configured),
    };

    url.parse::<ConnectionString>().map_err(|why| invalid("DATABASE_URL", why))?;
    let source = (format!("BREW__SOURCES__{DEFAULT_SOURCE}__URL"), url);
    let mut single = read(file, settings::environment()?.into_iter().chain([source]))?;
    if let Ok(brokers) = std::env::var("KAFKA_BROKERS")
        && single.base.kafka.brokers == read(None, [])?.base.kafka.brokers
    {
        single.base.kafka.brokers =
            messaging::parse_brokers(&brokers).map_err(|why| invalid("KAFKA_BROKERS", why))?;
    }
    Ok(single)
}

pub(crate) fn read(
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, settings::Error> {
    // An application shares its token with inbox-receiver, and often runs `migrate` in the same environment.
    let env = env.into_iter().filter(|(name, _)| !name.starts_with("BREW__HANDLER__"));
    let mut values: Value = settings::load(include_str!("../config/default.toml"), file, env)?;
    let added: Added = settings::internal::take(&mut values)?;
    let base: Settings = serde_path_to_error::deserialize(values)?;

    let mut shared = added.relay.clone();
    shared.lock_policy = added.upkeep;
    shared.validate().map_err(|error| settings::Error::Invalid(vec![error.to_string()]))?;

    let mut connectors = BTreeMap::new();
    for (name, source) in added.sources.iter().filter(|(_, source)| !source.debezium.is_empty()) {
        let read = connector::Source::read(source.debezium.as_ref());
        connectors
            .insert(name.clone(), read.map_err(|why| invalid(&format!("sources.{name}.debezium"), why))?);
    }

    let mut topic_partitions = shop_partitions(&base.kafka);
    for entry in added.kafka.topic_partitions.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let (topic, count) = entry.split_once('=').unwrap_or_default();
        let count =
            count.trim().parse().ok().filter(|count| *count > 0 && events::topic::is_name(topic.trim()));
        let count = count.ok_or_else(|| {
            invalid("kafka.topic_partitions", format_args!("{entry:?} must be TOPIC=PARTITIONS"))
        })?;
        topic_partitions.insert(topic.trim().to_owned(), count);
    }
    Ok(Config { base, added, topic_partitions, connectors })
}

pub(crate) fn schema(source: &SourceSettings) -> Option<String> {
    source.url.expose_secret().parse::<ConnectionString>().ok()?.get("schema").map(str::to_owned)
}

pub(crate) fn shop_partitions(kafka: &KafkaOptions) -> BTreeMap<String, usize> {
    events::topic::ALL.map(|topic| (topic.to_owned(), kafka.partitions)).into()
}

fn invalid(name: &str, why: impl std::fmt::Display) -> settings::Error {
    settings::Error::Invalid(vec![format!("`{name}`: {why}")])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_toml_matches_the_default_options_of_the_relay_crate() {
        let Config { base, added, .. } = read(None, []).unwrap();

        assert_eq!(base.upkeep, relay::UpkeepOptions::default());
        assert_eq!(base.relay, relay::Options::default());
        assert_eq!(added.upkeep, LockPolicy::default());
        assert_eq!(json!(added.relay), json!(SharedOptions::default()));
    }

    #[test]
    fn range_of_an_added_key_is_checked_when_it_is_loaded() {
        for variable in ["BREW__RELAY__MAX_CONNECTIONS", "BREW__UPKEEP__MAX_LOCK_TIMEOUT_MS"] {
            assert!(read(None, [(variable.to_owned(), "0".to_owned())]).is_err(), "{variable}");
        }
    }

    #[test]
    fn invalid_value_is_named_in_a_table_with_both_released_and_added_keys() {
        for key in
            ["relay.batch_size", "relay.max_connections", "upkeep.every_ms", "upkeep.max_lock_timeout_ms"]
        {
            let variable = format!("BREW__{}", key.replace('.', "__").to_uppercase());

            let error = read(None, [(variable, "-1".to_owned())]).err().unwrap().to_string();
            assert!(error.contains(&format!("`{key}`")), "{error}");
        }
    }
}
