//! Items that only the program `payment-service` uses. They can change in any release.

use std::path::Path;

pub use crate::serve::run;
use crate::settings::Settings;

pub type Config = shop_service::internal::Config<Settings>;

pub fn load(file: Option<&Path>) -> Result<Config, settings::Error> {
    Config::load(include_str!("../config/default.toml"), file)
}
