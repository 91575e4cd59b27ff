//! A service's gRPC server, with health checks, reflection, TLS and tracing.

use std::{convert::Infallible, time::Duration};

use auth::Guard;
use runtime::grpc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
    server::NamedService,
};

/// Serves `api` until `shutdown`, then finishes the requests that are in progress.
///
/// # Errors
/// Returns an error if the TLS certificate is invalid or the server fails.
pub async fn serve_grpc<S, E>(
    api: S,
    guard: Guard,
    listener: TcpListener,
    timeout_ms: u64,
    shutdown: CancellationToken,
) -> Result<(), E>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: NamedService + Clone + Send + Sync + 'static,
    E: From<std::io::Error> + From<tonic::transport::Error> + From<tonic_reflection::server::Error>,
{
    tracing::info!(address = %listener.local_addr()?, "listening on the gRPC port");
    let (reporter, health_service) = tonic_health::server::health_reporter();
    reporter.set_serving::<S>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
    };
    let server = guard
        .secure(grpc::server(Duration::from_millis(timeout_ms)))?
        .layer(telemetry::rpc::GrpcLayer)
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(api);
    let stopped = grpc::shutdown_signal::<S>(reporter, shutdown);
    Ok(server.serve_with_incoming_shutdown(grpc::incoming(listener), stopped).await?)
}
