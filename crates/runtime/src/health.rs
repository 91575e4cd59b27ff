//! Serves `/livez`, `/readyz`, `/metrics` and `/buildinfo` on a separate admin port.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    Json, Router,
    extract::State,
    http::{HeaderName, StatusCode, header::CONTENT_TYPE},
    routing::get,
};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// The readiness of each part of a service, such as its database or its relay. Clones are cheap and share their state.
#[derive(Clone, Default)]
pub struct Health(Arc<Mutex<BTreeMap<String, Option<String>>>>);

impl Health {
    /// Marks a part of the service, such as its database, as not ready, with a reason. The service is ready when at
    /// least one part has reported and all parts are ready.
    pub fn not_ready(&self, part: impl Into<String>, why: impl Into<String>) {
        self.parts().insert(part.into(), Some(why.into()));
    }

    /// Marks `part` as ready.
    pub fn ready(&self, part: impl Into<String>) {
        self.parts().insert(part.into(), None);
    }

    /// Removes a part that the service no longer has.
    pub fn forget(&self, part: &str) {
        self.parts().remove(part);
    }

    /// Lists each part that is not ready, with its reason. The list is empty if the service is ready.
    #[must_use]
    pub fn waiting_for(&self) -> Vec<String> {
        let parts = self.parts();
        if parts.is_empty() {
            // Report "not ready", because the admin port may receive a request before the first check has run.
            return vec!["start: no readiness check has run yet".to_owned()];
        }
        parts.iter().filter_map(|(part, why)| why.as_ref().map(|why| format!("{part}: {why}"))).collect()
    }

    fn parts(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Option<String>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The admin port's settings.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdminOptions {
    /// The address to listen on.
    pub address: SocketAddr,
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `check` every second until `shutdown`, and marks `part` as ready while the check succeeds.
///
/// # Errors
/// Never fails. The function returns a `Result` only so that a supervisor can [spawn](crate::Supervisor::spawn) it
/// directly.
pub async fn poll_readiness<F, E>(
    part: &'static str,
    health: Health,
    shutdown: CancellationToken,
    check: impl Fn() -> F,
) -> Result<(), Infallible>
where
    F: Future<Output = Result<(), E>>,
{
    health.not_ready(part, "not checked yet");
    loop {
        match check().await {
            Ok(()) => health.ready(part),
            // The error text is omitted because it may name hosts and users, and the admin port has no authentication.
            Err(_) => health.not_ready(part, "unavailable"),
        }
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = shutdown.cancelled() => return Ok(()),
        }
    }
}

/// Serves the admin port until `shutdown`.
pub async fn serve_admin(
    address: SocketAddr,
    health: Health,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        std::io::Error::new(
            error.kind(),
            format!("cannot listen on {address} (BREW__ADMIN__ADDRESS): {error}"),
        )
    })?;
    serve_admin_on(listener, health, shutdown).await
}

/// Serves the admin port until `shutdown`, on a listener that is already bound.
pub(crate) async fn serve_admin_on(
    listener: TcpListener,
    health: Health,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    tracing::info!(address = %listener.local_addr()?, "listening on the admin port");
    let routes = Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/buildinfo", get(async || buildinfo()))
        .with_state(health);
    axum::serve(listener, routes).with_graceful_shutdown(shutdown.cancelled_owned()).await
}

async fn metrics(State(health): State<Health>) -> (StatusCode, [(HeaderName, &'static str); 1], String) {
    let ready = if health.waiting_for().is_empty() { 1.0 } else { 0.0 };
    telemetry::metrics::gauge(&telemetry::catalogue::READY).record(ready, &[]);
    let (status, text) = match telemetry::metrics::text() {
        Ok(text) => (StatusCode::OK, text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    (status, [(CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

fn buildinfo() -> Json<serde_json::Value> {
    Json(serde_json::json!({
        "version": telemetry::version(),
        "commit": std::env::var("BREW_REVISION").unwrap_or_else(|_| "unknown".to_owned()),
        "profile": if cfg!(debug_assertions) { "debug" } else { "release" },
    }))
}

async fn readyz(State(health): State<Health>) -> (StatusCode, String) {
    let waiting = health.waiting_for();
    if waiting.is_empty() {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, waiting.join("\n") + "\n")
    }
}
