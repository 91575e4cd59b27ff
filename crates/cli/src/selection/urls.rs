//! Compares database URLs.

use anyhow::ensure;
use database::{ConnectionString, internal::is_same_database};

/// Fails unless `url` has the database and the schema of one of `others`. `conflict` names the two selectors.
pub(crate) fn require_among(url: &str, others: &[&str], conflict: &str) -> anyhow::Result<()> {
    let agrees = others.iter().any(|other| is_same_schema(url, other));
    ensure!(agrees, "{conflict} select different databases or schemas");
    Ok(())
}

pub(super) fn is_same_schema(url: &str, other: &str) -> bool {
    let schema = |url: &str| {
        let url = url.parse::<ConnectionString>().ok();
        url.as_ref().and_then(|url| url.get("schema")).unwrap_or("public").to_owned()
    };
    let is_pattern = |url: &str| ConnectionString::schema_pattern(url).is_some();
    is_same_database(url, other) && (schema(url) == schema(other) || is_pattern(url) || is_pattern(other))
}

pub(crate) fn is_same_server(one: &str, other: &str) -> bool {
    let part = |url: &str, key| Some(url.parse::<ConnectionString>().ok()?.get(key)?.to_owned());
    ["host", "port"].into_iter().all(|key| part(one, key) == part(other, key))
}
