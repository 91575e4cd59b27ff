//! `outbox-publisher await-schema`: waits until another process has run `migrate`.

use std::time::Duration;

use tokio::time::Instant;

use crate::{error::Error, settings::Settings};

const SCHEMA_POLL: Duration = Duration::from_millis(500);
const SCHEMA_WAIT: Duration = Duration::from_secs(300);

/// Waits until the outbox of every source has this version's schema. Sources with a schema pattern, such as `tenant_*`,
/// are skipped. Otherwise one broken tenant would keep the publisher from starting for all tenants.
///
/// # Errors
/// Returns an error if the settings are invalid, or if a source's schema is not ready within five minutes.
pub async fn await_schema(settings: Settings) -> Result<(), Error> {
    settings.validate()?;
    // Any outbox name works here. `missing_migrations` compares only migration names, and these are the same for every
    // outbox.
    let migrations = outbox::migrations("any");
    for source in settings.sources.values().filter(|source| !source.is_pattern()) {
        let (session, started, mut logged) = (settings.direct_session(source), Instant::now(), String::new());
        loop {
            let query = async {
                let client = outbox::connection::connect_for_relay(&session).await?;
                outbox::install::missing_migrations(&client, &migrations).await
            };
            let why = match query.await {
                Ok(missing) if missing.is_empty() => break,
                Ok(missing) => format!("missing migrations: {}", missing.join(", ")),
                Err(error) => telemetry::chain(&error),
            };
            if started.elapsed() > SCHEMA_WAIT {
                return Err(database::Error::NoSchema { why, waited_s: SCHEMA_WAIT.as_secs() }.into());
            }
            if why != logged {
                tracing::info!(why, "waiting for the database's schema");
                logged = why;
            }
            tokio::time::sleep(SCHEMA_POLL).await;
        }
    }
    Ok(())
}
