//! The error of creating a guard.

/// An `[auth]` or `[tls]` setting is invalid, or names a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("`{setting}` cannot be used: {problem}")]
pub struct Error {
    setting: &'static str,
    problem: String,
}

impl Error {
    pub(crate) fn new(setting: &'static str, problem: impl ToString) -> Self {
        Self { setting, problem: problem.to_string() }
    }
}
