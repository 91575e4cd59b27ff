//! The simulated customers of the stress test `brewctl storm`. The random seed determines what each customer orders and
//! whether they cancel.

use std::time::Duration;

use anyhow::Context;
use operations::shop::{client::Server, verify::Acknowledged};
use proto::order::v1::{CancelOrderRequest, PlaceOrderRequest};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use crate::sample_orders::{MENU, order_request};

/// The time limit for each gRPC request. Without it, a request to a frozen service would wait forever.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Customers<'a> {
    pub(super) server: Server,
    pub(super) seed: u64,
    pub(super) sku: Option<&'a str>,
    pub(super) cancel_percent: u64,
    /// How long to keep retrying an order that order-service has not accepted.
    pub(super) retry_for: Duration,
}

impl Customers<'_> {
    /// Places order `number` of the run, and then cancels it with a probability of `cancel_percent` percent.
    pub(super) async fn order(&self, number: u64) -> anyhow::Result<Acknowledged> {
        let mut random =
            fastrand::Rng::with_seed(self.seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let sku = self.sku.unwrap_or_else(|| MENU[random.usize(..MENU.len())]);
        let request = PlaceOrderRequest {
            idempotency_key: format!("storm-{:016x}-{number:08}-{:08x}", self.seed, std::process::id()),
            ..order_request(&format!("customer-{}", number % 20), &[(sku, 1)], "tok_good")
        };
        let placed = self.place(request).await.context("an order was not accepted")?;
        if random.u64(..100) < self.cancel_percent {
            let request = CancelOrderRequest { order_id: placed.order_id.clone() };
            let cancel = async { anyhow::Ok(self.server.orders().await?.cancel_order(request).await?) };
            // Ignore the outcome, because a real customer's cancellation can also come too late or get lost.
            let _outcome = timeout(CALL_TIMEOUT, cancel).await;
        }
        Ok(placed)
    }

    /// Places an order. After an error that may be temporary, retries with the same idempotency key for up to
    /// `retry_for`.
    async fn place(&self, request: PlaceOrderRequest) -> anyhow::Result<Acknowledged> {
        let (began, mut pause) = (Instant::now(), Duration::from_millis(50));
        let call = async || anyhow::Ok(self.server.orders().await?.place_order(request.clone()).await?);
        let placed = loop {
            match timeout(CALL_TIMEOUT, call()).await.context("no response").flatten() {
                Ok(response) => break response.into_inner(),
                Err(error) if is_final(&error) || began.elapsed() > self.retry_for => return Err(error),
                Err(_) => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(Duration::from_secs(1));
        };
        Ok(Acknowledged {
            order_id: placed.order.context("the response has no order")?.order_id,
            idempotency_key: request.idempotency_key,
            waited_ms: began.elapsed().as_millis() as u64,
        })
    }
}

fn is_final(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref().map(Status::code);
    matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument))
}
