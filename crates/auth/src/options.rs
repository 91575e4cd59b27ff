//! The `[auth]` and `[tls]` settings, which `default.toml` describes.

use jsonwebtoken::Algorithm;
use serde::Deserialize;

/// The `[auth]` settings. The default turns authentication off.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct TokenOptions {
    pub(crate) jwks: String,
    pub(crate) issuer: String,
    pub(crate) audience: String,
    pub(crate) audience_claim: String,
    pub(crate) algorithms: Vec<Algorithm>,
    pub(crate) operator_claim: String,
    pub(crate) operator_scope: String,
}

impl TokenOptions {
    pub(crate) fn is_set(&self) -> bool {
        !(self.jwks.is_empty() && self.issuer.is_empty() && self.audience.is_empty())
    }
}

/// The `[tls]` settings. The default turns TLS off.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct TlsOptions {
    pub(crate) cert_file: String,
    pub(crate) key_file: String,
}

impl TlsOptions {
    pub(crate) fn is_set(&self) -> bool {
        !(self.cert_file.is_empty() && self.key_file.is_empty())
    }
}

/// The settings of a program that has no settings file.
#[derive(Deserialize)]
pub struct Options {
    /// The `[auth]` settings.
    pub auth: TokenOptions,
    /// The `[tls]` settings.
    pub tls: TlsOptions,
}

impl Options {
    /// Builds the options from the `BREW__AUTH__*` and `BREW__TLS__*` variables in `env`, and ignores all others.
    pub fn from_variables(env: impl IntoIterator<Item = (String, String)>) -> Result<Self, settings::Error> {
        let ours = env
            .into_iter()
            .filter(|(name, _)| name.starts_with("BREW__AUTH__") || name.starts_with("BREW__TLS__"));
        settings::load(include_str!("../default.toml"), None, ours)
    }
}
