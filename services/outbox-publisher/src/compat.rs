//! The entry points of earlier releases, which take fewer settings.

use std::path::Path;

use tokio_util::sync::CancellationToken;

use crate::{
    Error, MigrateOptions, Options, migrate_with, publish_all,
    settings::{Settings, load_all},
};

/// Calls [`load_all`], and returns the settings that version 1.0.0 had.
pub fn load(file: Option<&Path>) -> Result<Settings, settings::Error> {
    Ok(load_all(file)?.base)
}

/// Calls [`publish_all`] with the defaults of the newer settings.
pub async fn publish(settings: Settings, options: Options, shutdown: CancellationToken) -> Result<(), Error> {
    publish_all(settings.into(), options, shutdown).await
}

/// Migrates the outbox of every source to this version's schema. A new outbox gets the name `name`.
///
/// # Errors
/// Returns the same errors as [`migrate_with`].
pub async fn migrate(settings: Settings, name: &str) -> Result<(), Error> {
    migrate_with(settings, &MigrateOptions { name: Some(name.to_owned()), ..MigrateOptions::default() }).await
}

/// Checks the settings, which come from `file` and the environment. Then checks the configured Postgres and Kafka
/// servers.
///
/// The topics of recent outbox rows are always checked. The `topics` argument lists additional topics to check. Prints
/// the result of each check, and returns the number of problems.
pub async fn doctor(file: Option<&Path>, topics: &[String], json: bool) -> usize {
    crate::doctor::check_all(load_all(file), topics, json).await
}
