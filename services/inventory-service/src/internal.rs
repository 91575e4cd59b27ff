//! Items that only the program `inventory-service` uses. They can change in any release.

use std::path::Path;

pub use crate::serve::run;
use crate::settings::Settings;

/// A new setting goes here, because a new field in [`Settings`] would break users' struct literals.
pub struct Config {
    pub base: Settings,
    pub security: auth::Options,
}

impl Config {
    pub fn load(file: Option<&Path>) -> Result<Self, settings::Error> {
        let (base, security) = auth::load(include_str!("../config/default.toml"), file)?;
        Ok(Self { base, security })
    }
}
