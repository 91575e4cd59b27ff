//! A running service: its connection pool, its readiness and its supervised tasks.

use std::time::Duration;

use auth::Guard;
use outbox::{Wake, WakeOptions};
use runtime::{AdminOptions, Health, Supervisor, serve_admin};
use sea_orm::DatabaseConnection;
use tokio_util::sync::CancellationToken;

/// The state that a service's tasks share.
pub struct Service {
    /// The connection pool.
    pub db: DatabaseConnection,
    /// The supervisor that runs the service's tasks. If one task fails, the supervisor stops the others.
    pub tasks: Supervisor,
    /// Wakes the publishers. Call it after a commit that appended events.
    pub new_events: Wake,
    /// The token that stops the service's tasks. It is cancelled at shutdown, and when the consumer has finished.
    pub stop: CancellationToken,
    /// The setting `consumer.isolate_failures`.
    #[doc(hidden)]
    pub isolates_failures: bool,
    pub(crate) health: Health,
}

impl Service {
    /// Opens the connection pool and starts the common tasks. One task serves the admin port, and another checks that
    /// the database is reachable. If `outbox.notify` is set, a third notifies the publishers of new events.
    ///
    /// # Errors
    /// Returns an error if the database settings are invalid.
    pub async fn start(
        database: &database::Options,
        admin: &AdminOptions,
        outbox: &WakeOptions,
        shutdown: CancellationToken,
    ) -> Result<Self, database::Error> {
        let db = database::connect_for_lookups(database).await?;
        let (health, new_events, stop) = (Health::default(), Wake::default(), shutdown.child_token());
        health.not_ready("start-up", "the service is starting");

        let mut tasks = Supervisor::new(shutdown);
        tasks.spawn("admin", serve_admin(admin.address, health.clone(), stop.clone()));
        let ping = database::pinger(db.clone(), database);
        tasks.spawn("readiness", runtime::poll_readiness("database", health.clone(), stop.clone(), ping));
        if outbox.notify {
            tasks.spawn("notify", outbox::notify(db.clone(), new_events.clone(), stop.clone()));
        }
        Ok(Self { db, tasks, new_events, stop, isolates_failures: false, health })
    }

    /// Keeps the service unready until `guard` can verify tokens.
    pub fn require_signing_keys(&mut self, guard: &Guard) {
        let guard = guard.clone();
        let check = move || std::future::ready(guard.is_ready().then_some(()).ok_or(()));
        let (part, health) = ("signing keys (auth.jwks)", self.health.clone());
        health.not_ready(part, "not checked yet");
        self.tasks.spawn("signing keys", runtime::poll_readiness(part, health, self.stop.clone(), check));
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
