//! Places an order and watches it until it reaches a final status.

use std::time::{Duration, Instant};

use anyhow::Context;
use operations::shop::client::{Server, status_text, trace_id};
use proto::order::v1::{OrderStatus, WatchOrderRequest};

use crate::sample_orders::order_request;

/// The maximum wait for an order to reach a final status.
const DEADLINE: Duration = Duration::from_secs(60);

/// The last known state of a watched order.
pub(crate) struct WatchedOrder {
    pub(crate) order_id: String,
    pub(crate) status: OrderStatus,
    pub(crate) reason: String,
    pub(crate) took: Duration,
    /// The id of the order's trace, or `None` if the trace is not sampled.
    pub(crate) trace_id: Option<String>,
}

impl WatchedOrder {
    /// Returns the status with any cancellation reason, for example `completed` or `cancelled (out_of_stock)`.
    pub(crate) fn status_text(&self) -> String {
        status_text(self.status, &self.reason)
    }
}

/// Places an order of `lines`, paid with `token`, and watches it until it is completed or cancelled. Calls `changed`
/// with the first status, and then whenever the status changes.
pub(crate) async fn place_and_watch(
    server: &Server,
    lines: &[(&str, i32)],
    token: &str,
    changed: impl Fn(&WatchedOrder),
) -> anyhow::Result<WatchedOrder> {
    let mut client = server.orders().await?;
    let began = Instant::now();
    let request = order_request("a customer of the demo", lines, token);
    let placed = client.place_order(request).await.context("failed to place an order")?;
    let trace_id = trace_id(&placed);
    let order_id = placed.into_inner().order.context("the response has no order")?.order_id;
    let request = WatchOrderRequest { order_id: order_id.clone() };
    let status = OrderStatus::Pending;
    let mut last = WatchedOrder { order_id, status, reason: String::new(), took: Duration::ZERO, trace_id };

    let watch = async {
        let mut changes = client.watch_order(request).await?.into_inner();
        let mut reported = None;
        while let Some(change) = changes.message().await.context("failed to watch an order")? {
            let order = change.order.context("the update has no order")?;
            last.status = order.status();
            last.reason = order.cancel_reason;
            last.took = began.elapsed();
            if reported.replace(last.status) != Some(last.status) {
                changed(&last);
            }
        }
        anyhow::Ok(())
    };
    // If the order is still unfinished after `DEADLINE`, return it with its last known status instead of failing.
    tokio::time::timeout(DEADLINE, watch).await.unwrap_or(Ok(()))?;
    Ok(WatchedOrder { took: began.elapsed(), ..last })
}
