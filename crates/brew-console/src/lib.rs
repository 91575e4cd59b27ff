//! The web console and the HTTP API.
//!
//! `routes` lists every route with its audience, and `middleware` enforces those permissions. Pages are askama
//! templates, which escape every value. A page with live data receives its updated HTML as server-sent events.
//!
//! `monitor` calls the readers of `operations::status` in the background, and runs the checkers of watched consumers.
//! `checks` runs the slower checks on request.
//!
//! A module imports only from modules later in this list: `routes`, `middleware`, `api`, `metrics`, `shop`, `pages`,
//! `crash_lab`, `actions`, `state`, `checks`, `monitor`, `options`, `access`, `problem`, `error`.

mod access;
mod actions;
mod api;
mod checks;
#[cfg(feature = "lab")]
mod crash_lab;
mod error;
mod event_list;
mod metrics;
mod middleware;
mod monitor;
mod options;
mod pages;
mod problem;
mod routes;
mod shop;
mod state;

use std::{sync::Arc, time::Duration};

use auth::Quota;
use axum_server::{Handle, tls_rustls::RustlsConfig};
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::sync::CancellationToken;

pub use access::Access;
pub use error::Error;
pub use options::Options;
pub use routes::route_names;

/// The maximum number of concurrent requests. It is low because most requests open database connections.
const MAX_REQUESTS: usize = 16;
const MAX_STREAMS: usize = 64;
/// The limit for a request's headers. HTTP/2's default of 16 KiB is too small for the largest token.
const MAX_HEADER_BYTES: u32 = 32 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the console on `listener` until `shutdown` is cancelled.
pub async fn serve(
    options: Options,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    options.access.validate()?;
    let tls = options.access.guard.tls().map(RustlsConfig::from_config);
    let console = Arc::new(state::Console {
        monitor: Default::default(),
        checks: Default::default(),
        live_pool: Default::default(),
        options,
        action: Default::default(),
        requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        request_quota: Quota::within(MAX_REQUESTS),
        streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        shutdown: shutdown.clone(),
    });
    let (app, handle, listener) =
        (routes::router(Arc::clone(&console)).into_make_service(), Handle::new(), listener.into_std()?);
    let serve = async {
        match tls {
            Some(tls) => {
                let mut server = axum_server::from_tcp_rustls(listener, tls)?;
                server.http_builder().http2().max_header_list_size(MAX_HEADER_BYTES);
                server.handle(handle.clone()).serve(app).await
            }
            None => axum_server::from_tcp(listener)?.handle(handle.clone()).serve(app).await,
        }
    };
    let stop = async {
        shutdown.cancelled().await;
        handle.graceful_shutdown(Some(DRAIN_TIMEOUT));
        Ok(())
    };
    let state::Console { monitor, checks, options, .. } = &*console;
    tokio::select! {
        served = async { tokio::try_join!(serve, stop) } => Ok(served.map(drop)?),
        never = monitor.run(options) => match never {},
        never = checks.run(options, monitor) => match never {},
    }
}
