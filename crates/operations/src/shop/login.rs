//! The command-line options for connecting to a service that requires authentication or TLS.

use std::path::PathBuf;

use super::client::Server;
use crate::{Result, error::Context};

#[derive(clap::Args)]
#[expect(missing_docs, reason = "clap would show it as the help of each command that has these options")]
pub struct Login {
    /// The bearer token to send. Prefer the environment variable, because other users can see a command line.
    #[arg(long, env = "BREW_TOKEN", hide_env_values = true, global = true)]
    auth_token: Option<String>,
    /// A PEM file with the certificate authority of an https:// service. The default is the system's authorities.
    #[arg(long, env = "BREW_CA", global = true)]
    ca: Option<PathBuf>,
}

impl Login {
    /// Returns the connection settings for the gRPC server at `url`, with the token from `--auth-token` and the
    /// certificate authority from `--ca`.
    pub fn server(&self, url: &str) -> Result<Server> {
        let ca = self.ca.as_ref().map(std::fs::read).transpose().context("cannot read --ca")?;
        let server = Server::trusting(url, ca).context(format!("cannot use the service URL {url}"))?;
        match &self.auth_token {
            Some(token) => server.with_token(token).context("--auth-token"),
            None => Ok(server),
        }
    }

    /// Whether a bearer token was given.
    pub fn has_token(&self) -> bool {
        self.auth_token.is_some()
    }
}
