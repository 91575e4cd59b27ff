//! A running service: its connection pool, its readiness and its supervised tasks.

use std::{net::SocketAddr, time::Duration};

use database::Migration;
use outbox::{Wake, WakeOptions};
use runtime::{AdminOptions, Health, Supervisor, serve_admin};
use sea_orm::DatabaseConnection;
use tokio_util::sync::CancellationToken;

use crate::schema::{self, Schema};

/// Why a service could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The settings for tokens or TLS are unusable.
    #[error(transparent)]
    Auth(#[from] auth::Error),
    /// The database settings are invalid.
    #[error(transparent)]
    Database(#[from] database::Error),
    /// The inbox's settings are invalid.
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// The gRPC port cannot be used.
    #[error("failed to bind {0}")]
    Bind(SocketAddr, #[source] std::io::Error),
    /// A part that only this service has, such as a relay, cannot start.
    #[error("failed to start {0}")]
    Part(&'static str, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// A task failed, or did not end in time.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

/// The state that a service's tasks share.
pub struct Service {
    /// The connection pool.
    pub db: DatabaseConnection,
    /// Wakes the publishers. Call it after a commit that appended events.
    pub new_events: Wake,
    /// The token that stops the service's tasks. It is cancelled at shutdown, and when the consumer has finished.
    pub stop: CancellationToken,
    /// A task that is spawned here, instead of with [`Self::spawn`], does not wait for the schema.
    pub(crate) tasks: Supervisor,
    pub(crate) health: Health,
    pub(crate) schema: Schema,
}

impl Service {
    /// Opens the connection pool and starts the common tasks. They serve the admin port, check that the database is
    /// reachable, and notify the publishers of new events if `outbox.notify` is set.
    ///
    /// The service is not ready until its database has all of `migrations`. Meanwhile, it names `{program} migrate`.
    pub async fn start(
        program: &'static str,
        migrations: Vec<Migration>,
        database: &database::Options,
        admin: &AdminOptions,
        outbox: &WakeOptions,
        shutdown: CancellationToken,
    ) -> Result<Self, database::Error> {
        let db = database::connect_for_lookups(database).await?;
        let (health, new_events, stop) = (Health::default(), Wake::default(), shutdown.child_token());
        let schema = Schema::default();
        health.not_ready("start-up", "the service is starting");
        health.not_ready(schema::HEALTH_PART, "not checked yet");

        let mut tasks = Supervisor::new(shutdown);
        tasks.spawn("admin", serve_admin(admin.address, health.clone(), stop.clone()));
        let ping = database::pinger(db.clone(), database);
        tasks.spawn("readiness", runtime::poll_readiness("database", health.clone(), stop.clone(), ping));
        let check = schema.clone().check(program, migrations, db.clone(), health.clone(), stop.clone());
        tasks.spawn("schema", check);
        if outbox.notify {
            tasks.spawn("notify", outbox::wake::notify(db.clone(), new_events.clone(), stop.clone()));
        }
        Ok(Self { db, new_events, stop, tasks, health, schema })
    }

    /// Runs `task` once the database has all migrations. If one task fails, the others are stopped.
    pub fn spawn<E>(&mut self, name: &'static str, task: impl Future<Output = Result<(), E>> + Send + 'static)
    where
        E: std::error::Error + Send + Sync + 'static,
    {
        let (schema, stop) = (self.schema.clone(), self.stop.clone());
        // Without the box, the future below would hold two copies of a large task's state.
        let task = Box::pin(task);
        self.tasks.spawn(name, async move {
            match stop.run_until_cancelled(schema.until_current()).await {
                Some(()) => task.await,
                None => Ok(()),
            }
        });
    }

    /// Like [`Self::spawn`], for a task that has nothing to finish at shutdown. It is dropped when the service stops.
    pub fn spawn_loop<E>(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) where
        E: std::error::Error + Send + Sync + 'static,
    {
        let task = self.stop.clone().run_until_cancelled_owned(Box::pin(task));
        self.spawn(name, async { task.await.unwrap_or(Ok(())) });
    }

    /// Marks start-up as complete, waits until all tasks have ended, and then closes the connection pool.
    ///
    /// # Errors
    /// Returns the first failure of a task, or an error if the tasks did not stop within `drain_grace_ms`.
    pub async fn run(self, drain_grace_ms: u64) -> Result<(), runtime::Error> {
        self.health.ready("start-up");
        self.tasks.run(Duration::from_millis(drain_grace_ms)).await?;
        database::close(self.db).await;
        Ok(())
    }
}
