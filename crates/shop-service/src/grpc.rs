//! A service's gRPC server, with health checks, reflection, TLS and tracing.

use std::{convert::Infallible, time::Duration};

use auth::Guard;
use futures::{Stream, StreamExt};
use runtime::grpc;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
    server::NamedService,
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves `api` until `shutdown`, then finishes the requests that are in progress.
///
/// # Errors
/// Returns an error if the server fails.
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
    // Without these names, reflection would list the services of all the shop's programs.
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name(S::NAME)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
    };
    let server = grpc::server(Duration::from_millis(timeout_ms))
        .layer(telemetry::rpc::GrpcLayer)
        .add_service(health_service)
        .add_service(reflection().with_service_name("grpc.reflection.v1.ServerReflection").build_v1()?)
        .add_service(
            reflection().with_service_name("grpc.reflection.v1alpha.ServerReflection").build_v1alpha()?,
        )
        .add_service(api);
    let stopped = grpc::shutdown_signal::<S>(reporter, shutdown);
    match guard.tls() {
        Some(tls) => server.serve_with_incoming_shutdown(with_tls(listener, tls.into()), stopped).await?,
        None => server.serve_with_incoming_shutdown(grpc::incoming(listener), stopped).await?,
    }
    Ok(())
}

/// Accepts TLS connections. tonic can do this itself, but only with a certificate that never changes.
fn with_tls(
    listener: TcpListener,
    tls: TlsAcceptor,
) -> impl Stream<Item = std::io::Result<TlsStream<TcpStream>>> {
    let handshakes = grpc::incoming(listener).map(move |connection| {
        let handshake = connection.map(|connection| tls.accept(connection));
        async { tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake?).await? }
    });
    // Only the timeout and the limit on open files bound the handshakes, as in tonic. A lower limit would let a few
    // idle sockets block all other clients. tonic logs a failed connection, and continues with the next one.
    handshakes.buffer_unordered(usize::MAX)
}
