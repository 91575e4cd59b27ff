//! The entry points of earlier releases, which take fewer settings.

use std::{path::Path, sync::Arc};

use auth::Guard;
use messaging::Tally;
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Options, serve_with,
    settings::{Settings, load_all},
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
