//! Loads and validates the publisher's settings. `config/default.toml` documents every key.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use database::{ConnectionString, ConnectionStringError};
use messaging::KafkaOptions;
use outbox::shared::{Schemas, matching_schemas};
use relay::{Delivery, Source, WantedMode};
use runtime::AdminOptions;
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

use crate::{connector, error::Error};

const DEFAULTS: &str = include_str!("../config/default.toml");

/// The name of the source that `DATABASE_URL` sets.
pub(crate) const DEFAULT_SOURCE: &str = "default";

pub(crate) const IGNORED_BROKERS_FIX: &str = "set BREW__KAFKA__BROKERS instead";

#[derive(Debug, Clone, Default, clap::Args)]
#[expect(missing_docs, reason = "clap would use the comment as the description of the whole command")]
pub struct ConnectorArgs {
    /// Replace a Debezium connector: publish its tables from its replication slot, as its JSON, properties or YAML
    /// file specifies.
    #[arg(long, value_name = "FILE", global = true)]
    pub debezium: Option<PathBuf>,
}

/// What [`Settings::load`] reads, besides the defaults and the environment.
#[derive(Clone, Default)]
pub struct Inputs {
    /// The settings file.
    pub file: Option<PathBuf>,
    /// The file of a connector that the only source replaces. It also supplies the database URL and the schema, if they
    /// are unset.
    pub debezium: Option<PathBuf>,
    /// Takes the place of `DATABASE_URL`.
    pub database_url: Option<String>,
    /// Takes the place of `KAFKA_BROKERS`.
    pub kafka_brokers: Option<String>,
    /// Database URLs by name. They replace the configured sources, and `kafka_brokers` then replaces the configured
    /// brokers.
    pub sources: Option<BTreeMap<String, String>>,
    /// The prefixes of the `BREW__` variables that belong to the calling program.
    pub foreign_variables: &'static [&'static str],
}

/// All settings of the publisher. A new setting is a field here or in a nested struct, and its default in
/// `config/default.toml`.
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

    /// The connectors of the sources that are in connector mode, by source name.
    #[serde(skip)]
    pub(crate) connectors: BTreeMap<String, connector::Source>,
    /// Whether the user has chosen the brokers, which may still equal the default.
    #[serde(skip)]
    pub(crate) names_brokers: bool,
    /// The value of `KAFKA_BROKERS`, whether or not it is used.
    #[serde(skip)]
    default_brokers: Option<String>,
    /// Whether the sources come from [`Inputs::sources`], and so have no key in the settings.
    #[serde(skip)]
    has_given_sources: bool,
}

impl Settings {
    /// Loads the settings from the defaults, the environment and `inputs`. Each command validates them before use.
    pub fn load(inputs: &Inputs) -> Result<Self, settings::Error> {
        let connector = inputs.debezium.as_deref().map(connector::Source::from_option).transpose();
        let connector = connector.map_err(|why| invalid("--debezium", why))?;

        let mut settings = read_with_default_source(inputs, connector.as_ref())?;
        if let Some(urls) = &inputs.sources {
            settings.replace_sources(urls);
        }
        if let Some(connector) = connector {
            settings.add_connector(connector)?;
        }
        settings.check_connector_sources()?;

        let variable =
            settings.default_brokers.as_deref().and_then(|text| messaging::parse_brokers(text).ok());
        settings.names_brokers = variable.as_ref() == Some(&settings.kafka.brokers) || sets_brokers(inputs)?;
        Ok(settings)
    }

    /// Gives each of `urls` the settings of the default source.
    fn replace_sources(&mut self, urls: &BTreeMap<String, String>) {
        let Some(template) = self.sources.remove(DEFAULT_SOURCE) else { return };
        let source = |url: &String| SourceSettings { url: url.as_str().into(), ..template.clone() };
        self.sources = urls.iter().map(|(name, url)| (name.clone(), source(url))).collect();
        self.has_given_sources = true;
    }

    /// Applies `--debezium` to the only source.
    fn add_connector(&mut self, connector: connector::Source) -> Result<(), settings::Error> {
        let mut sources = self.sources.iter_mut();
        let (Some((name, source)), None) = (sources.next(), sources.next()) else {
            return Err(invalid("--debezium", "needs a single source; set sources.NAME.debezium instead"));
        };
        if source.schema().is_none() {
            source.set_schema(&connector.default_schema()).map_err(|why| invalid("the database URL", why))?;
        }
        self.connectors.insert(name.clone(), connector);
        Ok(())
    }

    fn check_connector_sources(&self) -> Result<(), settings::Error> {
        for (name, source) in self.sources.iter().filter(|(name, _)| self.connectors.contains_key(*name)) {
            let rules = [
                (source.schema().is_some() && !source.is_pattern(), "url", "needs its own ?schema="),
                (source.delivery == Delivery::AtLeastOnce, "delivery", "must be at-least-once"),
                (source.mode == WantedMode::AsSet, "mode", "must be as-set"),
            ];
            if let Some((_, key, rule)) = rules.iter().find(|(holds, ..)| !holds) {
                return Err(invalid(
                    &format!("sources.{name}.{key}"),
                    format_args!("{rule} in connector mode"),
                ));
            }
        }
        Ok(())
    }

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
        let given = self.default_brokers.as_ref().filter(|given| !given.is_empty())?;
        let brokers = &self.kafka.brokers;
        (messaging::parse_brokers(given).ok().as_ref() != Some(brokers)).then(|| {
            format!(
                "KAFKA_BROKERS is ignored beside named sources or kafka.brokers, so the brokers are {brokers}"
            )
        })
    }

    /// Returns how a finding names the source or the tenant `name`.
    pub(crate) fn subject(&self, name: &str) -> String {
        if self.has_given_sources { name.to_owned() } else { format!("sources.{name}") }
    }

    /// Validates the settings. Then expands each source whose URL has a schema pattern, such as `tenant_*`, into one
    /// source per currently matching schema.
    pub(crate) async fn expand_patterns(mut self) -> Result<Self, Error> {
        self.validate()?;

        let mut sources = BTreeMap::new();
        for (name, source) in &self.sources {
            let expanded = source.expand(name, Schemas::All).await;
            sources.extend(expanded.map_err(|error| Error::Source(name.clone(), error))?);
        }
        self.sources = sources;
        Ok(self)
    }

    /// Returns the options for a Postgres session that bypasses any pooler. The session connects to the `direct_url` of
    /// `source`.
    pub(crate) fn direct_session(&self, source: &SourceSettings) -> outbox::SessionOptions {
        let session = self.relay.direct_session(&source.relay_source(""));
        outbox::SessionOptions { prepared: true, ..session }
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
    /// The file of the Debezium connector that this source replaces, or an empty string.
    pub debezium: String,
}

impl SourceSettings {
    /// The `?schema=` of the URL.
    pub(crate) fn schema(&self) -> Option<String> {
        self.url.expose_secret().parse::<ConnectionString>().ok()?.get("schema").map(str::to_owned)
    }

    /// Puts `schema` into both URLs.
    pub(crate) fn set_schema(&mut self, schema: &str) -> Result<(), ConnectionStringError> {
        for url in [&mut self.url, &mut self.direct_url] {
            if !url.expose_secret().is_empty() {
                *url = ConnectionString::with_schema(url.expose_secret(), schema)?.into();
            }
        }
        Ok(())
    }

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
        let client = outbox::connection::connect_for_command(&source.direct_url).await?;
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

/// Without any source's URL, `DATABASE_URL` becomes the source `default`, and `KAFKA_BROKERS` the default brokers.
fn read_with_default_source(
    inputs: &Inputs,
    connector: Option<&connector::Source>,
) -> Result<Settings, settings::Error> {
    let file = inputs.file.as_deref();
    let mut variables = own_variables(inputs)?;
    let default_brokers = inputs.kafka_brokers.clone().or_else(|| std::env::var("KAFKA_BROKERS").ok());
    let configured = read(file, variables.clone())?;

    let has_url = configured.sources.values().any(|source| !source.url.expose_secret().is_empty());
    let default_url = match &inputs.sources {
        Some(urls) => urls.values().next().cloned(),
        None => inputs.database_url.clone().or_else(database::urls::url_from_environment),
    };
    let url = match (default_url, connector) {
        (Some(url), _) if !has_url || inputs.sources.is_some() => url,
        (_, Some(connector)) if !has_url => connector
            .database_url()
            .map_err(|why| invalid("DATABASE_URL", format_args!("is unset, and {why}")))?,
        _ => return Ok(Settings { default_brokers, ..configured }),
    };

    url.parse::<ConnectionString>().map_err(|why| invalid("DATABASE_URL", why))?;
    variables.push((format!("BREW__SOURCES__{DEFAULT_SOURCE}__URL"), url));
    let mut single = read(file, variables)?;
    if let Some(brokers) = &default_brokers
        && (inputs.sources.is_some() || single.kafka.brokers == read(None, Vec::new())?.kafka.brokers)
    {
        single.kafka.brokers =
            messaging::parse_brokers(brokers).map_err(|why| invalid("KAFKA_BROKERS", why))?;
    }
    Ok(Settings { default_brokers, ..single })
}

/// Whether the file or a `BREW__` variable sets `kafka.brokers`.
fn sets_brokers(inputs: &Inputs) -> Result<bool, settings::Error> {
    let defaults = DEFAULTS.replace(&read(None, Vec::new())?.kafka.brokers, "");
    let given: serde_json::Value = settings::load(&defaults, inputs.file.as_deref(), own_variables(inputs)?)?;
    Ok(given["kafka"]["brokers"] != "")
}

fn own_variables(inputs: &Inputs) -> Result<Vec<(String, String)>, settings::Error> {
    // An application shares its token with inbox-receiver, and often runs `migrate` in the same environment.
    let mut ignored = vec!["BREW__HANDLER__"];
    ignored.extend(inputs.foreign_variables);
    ignored.extend(inputs.sources.is_some().then_some("BREW__SOURCES__"));

    let mut variables = settings::environment()?;
    variables.retain(|(name, _)| !ignored.iter().any(|prefix| name.starts_with(prefix)));
    Ok(variables)
}

fn read(file: Option<&Path>, variables: Vec<(String, String)>) -> Result<Settings, settings::Error> {
    let mut settings: Settings = settings::load(DEFAULTS, file, variables)?;
    for (name, source) in settings.sources.iter().filter(|(_, source)| !source.debezium.is_empty()) {
        let connector = connector::Source::read(source.debezium.as_ref());
        let connector = connector.map_err(|why| invalid(&format!("sources.{name}.debezium"), why))?;
        settings.connectors.insert(name.clone(), connector);
    }
    Ok(settings)
}

fn invalid(name: &str, why: impl std::fmt::Display) -> settings::Error {
    settings::Error::Invalid(vec![format!("`{name}`: {why}")])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(variable: &str, value: &str) -> Result<Settings, settings::Error> {
        read(None, vec![(variable.to_owned(), value.to_owned())])
    }

    #[test]
    fn default_toml_matches_the_default_options_of_the_relay_crate() {
        let defaults = read(None, Vec::new()).unwrap();

        assert_eq!(defaults.upkeep, relay::UpkeepOptions::default());
        assert_eq!(defaults.relay, relay::Options::default());
    }

    #[test]
    fn advice_to_migrate_a_spill_repeats_the_debezium_option() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let options = "transforms=outbox\ntransforms.outbox.type=io.debezium.transforms.outbox.EventRouter\n\
            key.converter=StringConverter\nvalue.converter=StringConverter";
        std::fs::write(&file, options).unwrap();

        let command = connector::Source::from_option(file.path()).unwrap().for_relay().migrate_command;

        assert_eq!(command, format!("outbox-publisher migrate --debezium {}", file.path().display()));
    }

    #[test]
    fn value_out_of_range_is_named() {
        for (variable, key) in [
            ("BREW__RELAY__MAX_CONNECTIONS", "max_connections"),
            ("BREW__UPKEEP__MAX_LOCK_TIMEOUT_MS", "upkeep.max_lock_timeout_ms"),
        ] {
            let error = read_with(variable, "0").unwrap().validate().unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }

    #[test]
    fn invalid_value_is_named_with_its_table() {
        for key in
            ["relay.batch_size", "relay.max_connections", "upkeep.every_ms", "upkeep.max_lock_timeout_ms"]
        {
            let variable = format!("BREW__{}", key.replace('.', "__").to_uppercase());

            let error = read_with(&variable, "-1").unwrap_err().to_string();
            assert!(error.contains(&format!("`{key}`")), "{error}");
        }
    }

    #[test]
    fn given_sources_keep_their_names_and_use_the_given_brokers() {
        let urls = [("app/tenant_1", "postgres://db/app?schema=tenant_1"), ("Shop", "postgres://db/shop")];
        let sources = Some(urls.map(|(name, url)| (name.to_owned(), url.to_owned())).into());
        let inputs = Inputs { sources, kafka_brokers: Some("kafka:9092".to_owned()), ..Inputs::default() };

        let settings = Settings::load(&inputs).unwrap();

        assert_eq!(settings.sources.len(), urls.len());
        for (name, url) in urls {
            assert_eq!(settings.sources[name].url.expose_secret(), url);
            assert_eq!(settings.subject(name), name);
        }
        assert_eq!(settings.kafka.brokers, "kafka:9092");
        assert_eq!(settings.ignored_brokers(), None);
    }
}
