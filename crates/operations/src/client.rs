//! Clients of the shop's gRPC services.

use proto::{
    inventory::v1::inventory_service_client::InventoryServiceClient,
    order::v1::{OrderStatus, order_service_client::OrderServiceClient},
};
use telemetry::rpc::{TRACE_ID, Traced};
use tonic::transport::{Channel, Endpoint};

use crate::Result;

/// A client of order-service. Its calls join the caller's trace.
pub type Orders = OrderServiceClient<Connection>;
type Connection = Traced<Channel>;

/// How to reach a gRPC server.
#[derive(Clone)]
pub struct Server {
    endpoint: Endpoint,
}

impl Server {
    /// The server at `url`, for example `http://127.0.0.1:50051`.
    pub fn at(url: &str) -> Result<Self> {
        Ok(Self { endpoint: Endpoint::from_shared(url.to_owned())? })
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
        Ok(Traced(self.endpoint.connect().await?))
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.endpoint.uri().to_string().trim_end_matches('/'))
    }
}

/// The trace that an answer names, if it is sampled.
pub fn trace_id<T>(answer: &tonic::Response<T>) -> Option<String> {
    answer.metadata().get(TRACE_ID).and_then(|id| id.to_str().ok()).map(str::to_owned)
}

/// For example `completed`.
pub fn status_name(status: OrderStatus) -> String {
    status.as_str_name().trim_start_matches("ORDER_STATUS_").to_lowercase()
}

/// `completed`, or `cancelled (out_of_stock)`.
pub fn status_text(status: OrderStatus, reason: &str) -> String {
    let name = status_name(status);
    if reason.is_empty() { name } else { format!("{name} ({reason})") }
}
