//! Reads environment variables.

/// Returns the value of the environment variable `name`. An empty variable counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns `BREW_VERSION`, which container images set, or else the crate version.
#[must_use]
pub fn version() -> String {
    variable("BREW_VERSION").unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned())
}
