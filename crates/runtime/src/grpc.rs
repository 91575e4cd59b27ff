//! The limits and the shutdown handling that all gRPC servers share.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::{
    server::NamedService,
    transport::{Server, server::TcpIncoming},
};
use tonic_health::server::HealthReporter;

/// The maximum size of a gRPC request. Larger requests are rejected before they are read, because a decoded request
/// takes many times its size in memory. The largest valid request, an order, is half this size.
pub const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The maximum size of a request's metadata. The default of 16 KiB is too small for the largest bearer token.
const MAX_METADATA_BYTES: u32 = 32 * 1024;
/// The maximum number of concurrent HTTP/2 streams per connection. tonic sets no limit of its own.
const MAX_STREAMS: u32 = 256;
/// The interval between HTTP/2 keepalive pings. Without pings, a graceful shutdown would wait for clients that have
/// become unreachable.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Creates a server builder that limits each call to `timeout`.
#[must_use]
pub fn server(timeout: Duration) -> Server {
    Server::builder()
        .timeout(timeout)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_max_header_list_size(MAX_METADATA_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE))
}

/// Accepts connections from `listener` with `TCP_NODELAY`.
///
/// tonic sets that option only on ports that it binds itself. Without `TCP_NODELAY`, a small response can wait up to
/// 40 ms for the client to send the TCP acknowledgement for the previous packet.
#[must_use]
pub fn incoming(listener: TcpListener) -> TcpIncoming {
    TcpIncoming::from(listener).with_nodelay(Some(true))
}

/// Waits for `shutdown`, then ends the gRPC health service's open `Watch` streams for the service `S`. A graceful
/// shutdown would otherwise wait for those streams.
pub async fn shutdown_signal<S: NamedService>(mut reporter: HealthReporter, shutdown: CancellationToken) {
    shutdown.cancelled().await;
    for service in ["", S::NAME] {
        reporter.clear_service_status(service).await;
    }
}
