//! Bearer tokens and TLS for Brew's listeners. A [`Guard`] turns a request's token into a [`Caller`].

mod caller;
mod error;
mod keys;
mod options;
mod quota;
mod tls;
mod verifier;

use std::{net::SocketAddr, sync::Arc};

use rustls::ServerConfig;
use tonic::metadata::MetadataMap;

pub use caller::{Caller, Denied};
pub use error::Error;
pub use options::{Options, TlsOptions, TokenOptions};
pub use quota::{Quota, Share};
pub use verifier::MAX_TOKEN_BYTES;
use verifier::Verifier;

/// Provides token authentication and TLS for one listening port. The default guard has both turned off.
#[derive(Clone, Default)]
pub struct Guard {
    verifier: Option<Arc<Verifier>>,
    tls: Option<Arc<ServerConfig>>,
}

impl Guard {
    /// Creates a guard. Validates the settings, and loads the configured signing keys and TLS certificate.
    pub async fn new(auth: &TokenOptions, tls: &TlsOptions) -> Result<Self, Error> {
        let verifier = Verifier::new(auth).await?.map(Arc::new);
        let tls = if tls.is_set() { Some(tls::load(tls).await?) } else { None };
        Ok(Self { verifier, tls })
    }

    /// Creates a guard for the listener at `address`. Logs a warning if authentication or TLS is off and `address` is
    /// not a loopback address.
    pub async fn for_listener(
        auth: &TokenOptions,
        tls: &TlsOptions,
        address: SocketAddr,
    ) -> Result<Self, Error> {
        let guard = Self::new(auth, tls).await?;
        match (address.ip().is_loopback(), guard.checks_tokens(), &guard.tls) {
            (false, false, _) => {
                tracing::warn!(%address, "authentication is off, so every caller is an operator; set `auth.jwks`")
            }
            (false, true, None) => tracing::warn!(%address, "tokens arrive unencrypted; set `tls.cert_file`"),
            _ => {}
        }
        Ok(guard)
    }

    /// Whether authentication is on.
    pub fn checks_tokens(&self) -> bool {
        self.verifier.is_some()
    }

    /// Whether requests can be served. That is not so while the token issuer's keys have never been loaded.
    pub fn is_ready(&self) -> bool {
        self.verifier.as_ref().is_none_or(|verifier| verifier.has_keys())
    }

    /// Returns a TLS configuration that always serves the latest valid certificate, or `None` if TLS is off.
    pub fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.clone()
    }

    /// Verifies `token` and returns the caller that it identifies. With authentication off, every caller is an
    /// operator.
    pub async fn identify(&self, token: Option<&str>) -> Result<Caller, Denied> {
        match &self.verifier {
            Some(verifier) => verifier.verify(token.ok_or(Denied::NoToken)?).await,
            None => Ok(Caller::operator("")),
        }
    }

    /// Identifies the caller of a gRPC request from the bearer token in its `authorization` metadata.
    pub async fn caller(&self, metadata: &MetadataMap) -> Result<Caller, Denied> {
        self.identify(metadata.get("authorization").and_then(|value| bearer(value.to_str().ok()?))).await
    }
}

/// Extracts the token from the value of an `Authorization` header. Returns `None` unless the scheme is `Bearer`.
pub fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
