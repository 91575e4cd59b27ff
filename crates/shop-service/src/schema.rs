//! The start-up check that keeps a service from running on a database that lacks one of its migrations.

use std::{convert::Infallible, time::Duration};

use database::Migration;
use runtime::Health;
use sea_orm::DatabaseConnection;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const HEALTH_PART: &str = "schema";

/// The database lacks migrations.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("the database must be upgraded with `{program} migrate`; missing migrations: {}", .missing.join(", "))]
pub(crate) struct Outdated {
    program: &'static str,
    missing: Vec<&'static str>,
}

/// The latest result of the check, which is `None` until the database has answered. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Schema(watch::Sender<Option<Result<(), Outdated>>>);

impl Schema {
    /// Polls the migration history until it has all of `migrations`, and keeps `health` unready meanwhile. The history
    /// may also have the migrations of a later release.
    pub(crate) async fn check(
        self,
        program: &'static str,
        migrations: Vec<Migration>,
        db: DatabaseConnection,
        health: Health,
        shutdown: CancellationToken,
    ) -> Result<(), Infallible> {
        let polling = async {
            let mut logged = None;
            loop {
                let problem =
                    match database::with_timeout(database::missing_migrations(&db, &migrations)).await {
                        Ok(missing) if missing.is_empty() => break,
                        Ok(missing) => {
                            let outdated = Outdated { program, missing };
                            self.0.send_replace(Some(Err(outdated.clone())));
                            health.not_ready(HEALTH_PART, outdated.to_string());
                            outdated.to_string()
                        }
                        Err(error) => database::reason(&error).to_string(),
                    };

                if logged.as_ref() != Some(&problem) {
                    tracing::warn!(problem, "waiting for the database's schema");
                    logged = Some(problem);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }

            self.0.send_replace(Some(Ok(())));
            health.ready(HEALTH_PART);
        };
        shutdown.run_until_cancelled(polling).await;
        Ok(())
    }

    /// Fails if the database is known to lack a migration.
    pub(crate) fn verdict(&self) -> Result<(), Outdated> {
        self.0.borrow().clone().unwrap_or(Ok(()))
    }

    /// Waits for the first result of the check.
    pub(crate) async fn first_verdict(&self) -> Result<(), Outdated> {
        // The wait cannot fail, because `self` holds the sender. The same applies below.
        let _open = self.0.subscribe().wait_for(Option::is_some).await.is_ok();
        self.verdict()
    }

    /// Waits until the database has all migrations.
    pub(crate) async fn until_current(&self) {
        let _open = self.0.subscribe().wait_for(|result| *result == Some(Ok(()))).await.is_ok();
    }
}
