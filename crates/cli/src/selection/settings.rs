//! Reads the addresses in a publisher's or a receiver's settings.

use std::{collections::BTreeMap, path::Path};

use anyhow::Context;
use config::{Config, Environment, File, FileFormat};
use database::ConnectionString;
use operations::Database;
use secrecy::SecretString;
use serde::Deserialize;

use super::urls::require_among;

/// The keys that the commands need. All others are ignored, because the file can be either program's.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(super) kafka: Kafka,
    sources: BTreeMap<String, Source>,
    /// A receiver's database.
    database: Source,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Kafka {
    pub(super) brokers: Option<String>,
    pub(super) max_message_bytes: Option<usize>,
    pub(super) partitions: Option<usize>,
    pub(super) client: BTreeMap<String, SecretString>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Source {
    url: String,
    direct_url: String,
}

impl Source {
    fn urls(&self) -> impl Iterator<Item = &str> {
        [self.url.as_str(), self.direct_url.as_str()].into_iter().filter(|url| !url.is_empty())
    }
}

impl Settings {
    /// Reads `file` and the `BREW__` variables.
    pub(crate) fn read(file: Option<&Path>) -> anyhow::Result<Self> {
        let files = Vec::from_iter(file.map(|path| File::from(path).format(FileFormat::Toml)));
        let variables = settings::variables(settings::environment()?)?.into_iter().collect();
        let environment = Environment::with_prefix("BREW").separator("__").source(Some(variables));
        let merged = Config::builder().add_source(files).add_source(environment).build();

        // Drop the parser's error, because it would quote the invalid line, which may contain a password.
        let mut read: Self = merged
            .and_then(Config::try_deserialize)
            .ok()
            .context("cannot read --config or the BREW__ variables; `outbox-publisher doctor` shows why")?;

        // The key `_` holds the defaults of a table's entries.
        read.sources.remove("_");
        read.kafka.client.remove("_");
        Ok(read)
    }

    pub(crate) fn is_receiver(&self) -> bool {
        !self.database.url.is_empty()
    }

    /// Without sources, a publisher reads `DATABASE_URL` as its source `default`.
    pub(crate) fn has_sources(&self) -> bool {
        self.sources.iter().any(|(name, source)| name != "default" || source.urls().next().is_some())
    }

    /// Returns the publisher's sources, or else the receiver's database.
    pub(super) fn databases(&self) -> anyhow::Result<Vec<Database>> {
        if !self.has_sources() {
            return Ok(vec![Database::at(&self.database.url)?]);
        }

        let mut all = Vec::new();
        for (name, Source { url, direct_url }) in &self.sources {
            let url = match (ConnectionString::schema_pattern(url), direct_url.is_empty()) {
                (_, true) => url.clone(),
                (Some(pattern), false) => ConnectionString::with_schema(direct_url, &pattern)?,
                (None, false) => direct_url.clone(),
            };
            all.push(Database { name: name.clone(), url });
        }
        Ok(all)
    }

    /// Fails if the settings name databases, and `url` is not among them. `conflict` names the two selectors.
    pub(crate) fn require_known(&self, url: &str, conflict: &str) -> anyhow::Result<()> {
        let urls = Vec::from_iter(self.sources.values().chain([&self.database]).flat_map(Source::urls));
        if urls.is_empty() { Ok(()) } else { require_among(url, &urls, conflict) }
    }
}
