//! Starts the gateway's HTTP server and admin port.

use std::time::Duration;

use database::{Migration, migration};
use runtime::{Health, Supervisor, serve_admin};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    http::{Gateway, routes},
    settings::Settings,
};

/// Why the gateway failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The database settings are invalid.
    #[error(transparent)]
    Database(#[from] database::Error),
    /// The port cannot be used.
    #[error("failed to listen on the port")]
    Listen(#[from] std::io::Error),
    /// A task failed.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

/// Every migration of the gateway's database.
#[must_use]
pub fn migrations() -> Vec<Migration> {
    vec![migration!("payment_gateway", "0001_create_ledger")]
}

/// Serves until `shutdown`. The caller binds `listener` itself, which lets it use port 0 and learn the assigned port.
pub async fn serve(
    settings: Settings,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let db = database::connect_for_lookups(&settings.database).await?;
    let address = listener.local_addr()?;
    tracing::info!(%address, "listening on the HTTP port");
    let health = Health::default();
    let mut tasks = Supervisor::new(shutdown.clone());
    tasks.spawn("admin", serve_admin(settings.admin.address, health.clone(), shutdown.clone()));
    let ping = database::pinger(db.clone(), &settings.database);
    tasks.spawn("readiness", runtime::poll_readiness("database", health, shutdown.clone(), ping));
    let routes = routes(Gateway { db, misbehave: settings.misbehave });
    tasks.spawn("http", async move {
        axum::serve(listener, routes).with_graceful_shutdown(shutdown.cancelled_owned()).await
    });
    match tasks.run(Duration::from_millis(settings.drain_grace_ms)).await {
        // Treat a shutdown timeout as success, because fault injection deliberately makes some requests hang.
        Err(runtime::Error::Undrained { .. }) | Ok(()) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
