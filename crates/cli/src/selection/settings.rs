//! Reads the addresses in a publisher's or a receiver's settings.

use std::collections::BTreeMap;

use database::ConnectionString;
use operations::Database;
use secrecy::SecretString;
use serde::Deserialize;

/// The part of a publisher's or a receiver's settings that the commands need.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    pub(super) kafka: Kafka,
    pub(super) sources: BTreeMap<String, Source>,
    /// A receiver's database.
    pub(super) database: Source,
}

impl Settings {
    pub(super) fn source_databases(&self) -> anyhow::Result<Vec<Database>> {
        let mut all = Vec::new();
        for (name, Source { url, direct_url }) in self.sources.iter().filter(|(name, _)| *name != "_") {
            let url = match (ConnectionString::schema_pattern(url), direct_url.is_empty()) {
                (_, true) => url.clone(),
                (Some(pattern), false) => ConnectionString::with_schema(direct_url, &pattern)?,
                (None, false) => direct_url.clone(),
            };
            all.push(Database { name: name.clone(), url });
        }

        // A publisher takes the URL of this source from `DATABASE_URL`.
        if matches!(all.as_slice(), [only] if only.name == "default" && only.url.is_empty()) {
            all.clear();
        }
        Ok(all)
    }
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
pub(super) struct Source {
    pub(super) url: String,
    pub(super) direct_url: String,
}
