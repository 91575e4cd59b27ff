//! The entry points and public names of earlier releases.

use std::path::Path;

use auth::Guard;
use events::Event;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    domain::{Impossible, Next, Payment},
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

/// Loads the settings from the defaults, `file` and the environment, together with the authentication and TLS settings
/// in `[auth]` and `[tls]`.
///
/// # Errors
/// Returns an error that lists every unknown key and invalid value.
pub fn load_all(file: Option<&Path>) -> Result<(Settings, auth::Options), settings::Error> {
    internal::load(file).map(|config| (config.base, config.security))
}

/// Runs the service until `shutdown`, with the authentication and TLS that `guard` provides.
///
/// # Errors
/// Returns an error if a setting is invalid or a task fails.
pub async fn serve_with(settings: Settings, guard: Guard, shutdown: CancellationToken) -> Result<(), Error> {
    run(settings.into(), guard, shutdown).await
}

/// Runs the service until `shutdown`.
///
/// # Errors
/// Returns an error if a setting is invalid or a task fails.
pub async fn serve(settings: Settings, shutdown: CancellationToken) -> Result<(), Error> {
    serve_with(settings, Guard::default(), shutdown).await
}

impl Payment {
    #[doc(hidden)]
    #[deprecated(note = "use `Payment::apply`")]
    pub fn hear(&mut self, event: &Event) -> Result<Next, Impossible> {
        self.apply(event)
    }
}
