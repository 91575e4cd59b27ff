//! The web console and the HTTP API.
//!
//! `routes` lists every route with who may use it, and `access` enforces that. Pages are askama templates, which escape
//! every value. A live page receives its changing part again as a server-sent event.

mod access;
mod api;
mod crash_lab;
mod monitor;
mod orders;
mod pages;
mod problem;
mod routes;

use std::{sync::Arc, time::Duration};

use axum_server::{Handle, tls_rustls::RustlsConfig};
use messaging::KafkaOptions;
use operations::{Databases, client::Server};
use tokio::{
    net::TcpListener,
    sync::{Mutex, Semaphore},
};
use tokio_util::sync::CancellationToken;

pub use access::Access;
pub use routes::route_names;

/// Most requests open database connections.
const MAX_REQUESTS: usize = 16;
const MAX_STREAMS: usize = 64;
const DRAIN: Duration = Duration::from_secs(5);

/// Why the console cannot run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The access options are incomplete.
    #[error("{0}")]
    Access(&'static str),
    /// The listener failed.
    #[error("failed to serve the console")]
    Serve(#[from] std::io::Error),
}

/// What the console shows, and to whom.
pub struct Options {
    /// Who may use it.
    pub access: Access,
    /// The outboxes and inboxes.
    pub databases: Databases,
    /// The brokers and the login.
    pub kafka: KafkaOptions,
    /// Used only with the shop's databases.
    pub order_service: Server,
    /// The base URL of links to Jaeger.
    pub jaeger: String,
    /// The consumers' admin ports.
    pub metrics: Vec<url::Url>,
}

/// The state that all requests share.
struct Console {
    options: Options,
    monitor: monitor::Monitor,
    /// Operator actions run one at a time, so that a double click does not redrive twice.
    action: Mutex<()>,
    requests: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    shutdown: CancellationToken,
}

type App = axum::extract::State<Arc<Console>>;

/// Serves until `shutdown`.
pub async fn serve(
    options: Options,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    options.access.validate()?;
    let tls = match options.access.guard.certificate().cloned() {
        Some(certificate) => Some(RustlsConfig::from_pem(certificate.chain, certificate.key).await?),
        None => None,
    };
    let console = Console {
        monitor: monitor::Monitor::default(),
        options,
        action: Mutex::default(),
        requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        shutdown: shutdown.clone(),
    };
    let (app, handle, listener) =
        (routes::router(Arc::new(console)).into_make_service(), Handle::new(), listener.into_std()?);
    let serve = async {
        match tls {
            Some(tls) => axum_server::from_tcp_rustls(listener, tls)?.handle(handle.clone()).serve(app).await,
            None => axum_server::from_tcp(listener)?.handle(handle.clone()).serve(app).await,
        }
    };
    let stop = async {
        shutdown.cancelled().await;
        handle.graceful_shutdown(Some(DRAIN));
        Ok(())
    };
    tokio::try_join!(serve, stop)?;
    Ok(())
}
