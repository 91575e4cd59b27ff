//! The gateway's settings. `config/default.toml` describes each key.
#![expect(missing_docs, reason = "described in config/default.toml")]

use std::{net::SocketAddr, path::Path};

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub drain_grace_ms: u64,
    pub admin: Port,
    pub http: Port,
    pub database: database::Options,
    pub misbehave: Misbehave,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Port {
    pub address: SocketAddr,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Misbehave {
    pub percent: u64,
    pub hang_ms: u64,
    pub slow_ms: u64,
}

/// Loads the settings from the defaults, `file` and the environment.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    settings::load(include_str!("../config/default.toml"), file, settings::environment()?)
}
