//! The entry points of earlier releases, which take fewer settings.

use std::{path::Path, sync::Arc};

use auth::Guard;
use messaging::Tally;
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Options,
    internal::{self, run},
    settings::Settings,
};

/// Loads the settings from the defaults, `file` and the environment.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    let (settings, security) = load_all(file)?;
    security.require_off()?;
    Ok(settings)
}

/// Loads the settings from the defaults, `file` and the environment. Unlike [`load`], it also returns the `[auth]` and
/// `[tls]` tables.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load_all(file: Option<&Path>) -> Result<(Settings, auth::Options), settings::Error> {
    internal::load(file).map(|config| (config.base, config.security))
}

/// Runs the service until `shutdown`, and counts the consumed events in `tally`.
///
/// # Errors
/// Returns an error if a setting is invalid or a task fails.
pub async fn serve_with(
    settings: Settings,
    guard: Guard,
    options: Options,
    tally: Arc<Tally>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    run(settings.into(), guard, options, tally, shutdown).await
}

/// Runs the service until `shutdown`, and counts the consumed events in `tally`.
///
/// # Errors
/// Returns an error if a setting is invalid or a task fails.
pub async fn serve(
    settings: Settings,
    options: Options,
    tally: Arc<Tally>,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    serve_with(settings, Guard::default(), options, tally, shutdown).await
}
