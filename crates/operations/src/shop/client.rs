//! Clients of the shop's gRPC services.

use std::time::Duration;

use proto::{
    inventory::v1::inventory_service_client::InventoryServiceClient,
    order::v1::{OrderStatus, order_service_client::OrderServiceClient},
};
use telemetry::rpc::{TRACE_ID, Traced};
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use crate::{Error, Result};

/// Calls queue behind a connection attempt. Without a limit, an attempt to reach a deleted pod can last two minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// During a call, a connection gets a ping after this much silence, and has the same time to answer it.
/// A deadline alone would leave the retry on the same dead connection.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The wait for the start of a response. It exceeds the default `grpc.timeout_ms`, so that the server's error arrives.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// A client of order-service. Its calls join the caller's trace.
pub type Orders = OrderServiceClient<Connection>;
type Connection = InterceptedService<Traced<Channel>, Bearer>;

/// A gRPC interceptor that adds the bearer token, if there is one, as the `authorization` header.
#[derive(Clone)]
pub struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// The address, TLS settings and bearer token for a gRPC server.
#[derive(Clone)]
pub struct Server {
    endpoint: Endpoint,
    bearer: Bearer,
}

impl Server {
    /// The server at `url`, for example `http://127.0.0.1:50051`.
    pub fn at(url: &str) -> Result<Self> {
        Self::trusting(url, None)
    }

    /// Like [`Self::at`], but an https server's certificate must be signed by the authority in `ca_pem`. If `ca_pem` is
    /// `None`, the system's certificate authorities are trusted.
    pub(super) fn trusting(url: &str, ca_pem: Option<Vec<u8>>) -> Result<Self> {
        let mut endpoint = Endpoint::from_shared(url.to_owned())?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL)
            .timeout(ATTEMPT_TIMEOUT);

        if endpoint.uri().scheme_str() == Some("https") {
            let tls = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT);
            endpoint = endpoint.tls_config(match ca_pem {
                Some(pem) => tls.ca_certificate(Certificate::from_pem(pem)),
                None => tls.with_native_roots(),
            })?;
        } else if ca_pem.is_some() {
            return Err(Error::Invalid("a certificate authority needs an https:// URL".to_owned()));
        }
        Ok(Self { endpoint, bearer: Bearer(None) })
    }

    /// Sends this bearer token with every call.
    pub fn with_token(self, token: &str) -> Result<Self> {
        let invalid = |_| Error::Invalid("the bearer token must be one line of text".to_owned());
        let mut value: AsciiMetadataValue = format!("Bearer {}", token.trim()).parse().map_err(invalid)?;
        value.set_sensitive(true);
        Ok(Self { bearer: Bearer(Some(value)), ..self })
    }

    /// Connects to order-service.
    pub async fn orders(&self) -> Result<Orders> {
        Ok(OrderServiceClient::new(self.connect().await?))
    }

    /// Connects to inventory-service.
    pub async fn inventory(&self) -> Result<InventoryServiceClient<Connection>> {
        Ok(InventoryServiceClient::new(self.connect().await?))
    }

    async fn connect(&self) -> Result<Connection> {
        Ok(InterceptedService::new(Traced(self.endpoint.connect().await?), self.bearer.clone()))
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.endpoint.uri().to_string().trim_end_matches('/'))
    }
}

/// The trace id in a response's metadata. It is present only if the trace is sampled.
pub fn trace_id<T>(response: &tonic::Response<T>) -> Option<String> {
    response.metadata().get(TRACE_ID).and_then(|id| id.to_str().ok()).map(str::to_owned)
}

/// Formats an order status in lower case, for example `completed`.
pub fn status_name(status: OrderStatus) -> String {
    status.as_str_name().trim_start_matches("ORDER_STATUS_").to_lowercase()
}

/// Formats an order status with its cancellation reason, if there is one, for example `cancelled (out_of_stock)`.
pub fn status_text(status: OrderStatus, reason: &str) -> String {
    let name = status_name(status);
    if reason.is_empty() { name } else { format!("{name} ({reason})") }
}
