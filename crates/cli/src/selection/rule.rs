//! The variables that select a database.

use anyhow::ensure;

use super::urls::is_same_server;

pub(crate) const OUTBOX_URL: &str = "BREW_OUTBOX_URL";
pub(crate) const INBOX_URL: &str = "BREW_INBOX_URL";

/// Fails if a variable that the command has not read selects another server than the local one at `fallback_url`.
pub(crate) fn refuse_fallback(fallback_url: &str) -> anyhow::Result<()> {
    for (name, value) in settings::environment()? {
        let is_setting = name.starts_with("BREW__SOURCES__") || name.starts_with("BREW__DATABASE__");
        let is_selector = ["BREW_CONFIG", OUTBOX_URL, INBOX_URL].contains(&name.as_str())
            || is_setting && name.trim_end_matches("__FILE").ends_with("__URL");
        ensure!(
            !is_selector || value.is_empty() || is_same_server(&value, fallback_url),
            "{name} is set, but this command would use local servers; set DATABASE_URL, pass --config, or unset it"
        );
    }
    Ok(())
}
