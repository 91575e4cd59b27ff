//! The start-up check that keeps a service from running on a database that lacks a migration or a grant.

use std::{convert::Infallible, time::Duration};

use database::Migration;
use inbox::offsets::can_store_offsets;
use runtime::Health;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{recovery, statement};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const HEALTH_PART: &str = "schema";

/// Why the service cannot run on its database yet.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Outdated {
    #[error("the database must be upgraded with `{program} migrate`; missing migrations: {}", .missing.join(", "))]
    NotMigrated { program: &'static str, missing: Vec<&'static str> },
    /// `migrate` is the wrong step, because the database still has tables that are newer than its data.
    #[error("{}", recovery::Error::PartialRestore)]
    PartialRestore,
    /// The consumer would wait for this grant, and only log it.
    #[error(
        "this role needs SELECT, INSERT and UPDATE on inbox_offsets; grant them, or run \
         `{program} migrate --service-role ROLE --outbox-role ROLE`"
    )]
    NoOffsetsGrant { program: &'static str },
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
                let problem = match database::with_timeout(inspect(program, &migrations, &db)).await {
                    Ok(None) => break,
                    Ok(Some(outdated)) => {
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

    /// Fails if the check has found a problem.
    pub(crate) fn verdict(&self) -> Result<(), Outdated> {
        self.0.borrow().clone().unwrap_or(Ok(()))
    }

    /// Waits for the first result of the check.
    pub(crate) async fn first_verdict(&self) -> Result<(), Outdated> {
        // The wait cannot fail, because `self` holds the sender. The same applies below.
        let _open = self.0.subscribe().wait_for(Option::is_some).await.is_ok();
        self.verdict()
    }

    /// Waits until the check has passed.
    pub(crate) async fn until_current(&self) {
        let _open = self.0.subscribe().wait_for(|result| *result == Some(Ok(()))).await.is_ok();
    }
}

async fn inspect(
    program: &'static str,
    migrations: &[Migration],
    db: &DatabaseConnection,
) -> Result<Option<Outdated>, DbErr> {
    // Look for the table first. Otherwise a `migrate` that commits between the queries would resemble a restore.
    let sql = "select 1 where to_regclass('restore_check') is not null";
    let has_restore_check = db.query_one_raw(statement(sql, [])).await?.is_some();
    let missing = database::missing_migrations(db, migrations).await?;

    if has_restore_check && recovery::migrations().iter().all(|one| missing.contains(&one.name)) {
        return Ok(Some(Outdated::PartialRestore));
    }
    if !missing.is_empty() {
        return Ok(Some(Outdated::NotMigrated { program, missing }));
    }
    Ok((!can_store_offsets(db).await?).then_some(Outdated::NoOffsetsGrant { program }))
}
