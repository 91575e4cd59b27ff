//! Compares database URLs.

use anyhow::ensure;
use database::{ConnectionString, urls::is_same_database};

/// Fails unless `url` has the database and the schema of one of `others`. `conflict` names the two selectors.
pub(crate) fn require_among(url: &str, others: &[&str], conflict: &str) -> anyhow::Result<()> {
    let agrees = others.iter().any(|other| is_same_schema(url, other));
    ensure!(agrees, "{conflict} select different databases or schemas");
    Ok(())
}

/// A schema pattern matches any schema.
pub(super) fn is_same_schema(one: &str, other: &str) -> bool {
    let schema = |url: &str| parameter(url, "schema").unwrap_or_else(|| "public".to_owned());
    let is_pattern = |url: &str| ConnectionString::schema_pattern(url).is_some();
    is_same_database(one, other) && (schema(one) == schema(other) || is_pattern(one) || is_pattern(other))
}

pub(super) fn is_same_server(one: &str, other: &str) -> bool {
    ["host", "port"].into_iter().all(|name| parameter(one, name) == parameter(other, name))
}

fn parameter(url: &str, name: &str) -> Option<String> {
    Some(url.parse::<ConnectionString>().ok()?.get(name)?.to_owned())
}
