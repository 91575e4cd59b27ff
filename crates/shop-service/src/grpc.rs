//! A service's gRPC server, with health checks, reflection, TLS and tracing.

use std::{convert::Infallible, net::SocketAddr, time::Duration};

use auth::Guard;
use futures::{Stream, StreamExt};
use runtime::grpc;
use serde::Deserialize;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tonic::{
    Status,
    body::Body,
    codegen::http::{Request, Response},
    server::NamedService,
    service::interceptor::InterceptedService,
};

use crate::{ServeError, Service};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a gRPC server.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    /// The listen address.
    pub address: SocketAddr,
    /// The server cancels a gRPC call that takes longer than this.
    pub timeout_ms: u64,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to listen on the port")]
    Listen(#[from] std::io::Error),
    #[error("the gRPC server failed")]
    Server(#[from] tonic::transport::Error),
    #[error("failed to set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Opens the gRPC port.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ServeError> {
    TcpListener::bind(address).await.map_err(|error| ServeError::Bind(address, error))
}

/// Serves `api` until `service` stops, then finishes the requests that are in progress. The service is not ready until
/// `guard` can verify tokens.
pub fn start<S>(service: &mut Service, api: S, guard: Guard, listener: TcpListener, timeout_ms: u64)
where
    S: tonic::codegen::Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: NamedService + Clone + Send + Sync + 'static,
{
    let (part, health, stop) = ("signing keys (auth.jwks)", service.health.clone(), service.stop.clone());
    let keys = guard.clone();
    let has_keys = move || std::future::ready(keys.is_ready().then_some(()).ok_or(()));
    health.not_ready(part, "not checked yet");
    service.tasks.spawn("signing keys", runtime::poll_readiness(part, health, stop.clone(), has_keys));

    // The server does not wait for the schema, so that a client gets an error instead of no response.
    let schema = service.schema.clone();
    service.tasks.spawn("grpc", async move {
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
        let require_schema = move |request: tonic::Request<()>| match schema.verdict() {
            Ok(()) => Ok(request),
            Err(outdated) => Err(Status::unavailable(outdated.to_string())),
        };

        let server = grpc::server(Duration::from_millis(timeout_ms))
            .layer(telemetry::rpc::GrpcLayer)
            .add_service(health_service)
            .add_service(reflection().with_service_name("grpc.reflection.v1.ServerReflection").build_v1()?)
            .add_service(
                reflection().with_service_name("grpc.reflection.v1alpha.ServerReflection").build_v1alpha()?,
            )
            .add_service(InterceptedService::new(api, require_schema));
        let stopped = grpc::shutdown_signal::<S>(reporter, stop);
        match guard.tls() {
            Some(tls) => server.serve_with_incoming_shutdown(with_tls(listener, tls.into()), stopped).await?,
            None => server.serve_with_incoming_shutdown(grpc::incoming(listener), stopped).await?,
        }
        Ok::<(), Error>(())
    });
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
