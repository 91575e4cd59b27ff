//! The orders that the lab's commands place.

use events::{Event, OrderCreated, OrderId, Sku};
use proto::order::v1::{OrderLine, PlaceOrderRequest};

/// The SKUs that simulated customers order.
pub(crate) const MENU: [&str; 7] =
    ["espresso", "americano", "cappuccino", "flat-white", "latte", "mocha", "croissant"];

/// Builds a `PlaceOrder` request with a new idempotency key. Each entry of `lines` is a SKU and a quantity.
pub(crate) fn order_request(customer: &str, lines: &[(&str, i32)], token: &str) -> PlaceOrderRequest {
    let lines = lines.iter().map(|&(sku, quantity)| OrderLine { sku: sku.to_owned(), quantity }).collect();
    PlaceOrderRequest::new(customer.to_owned(), lines, uuid::Uuid::new_v4().to_string(), token.to_owned())
}

/// Builds the `order.created` event for one unit of `sku`.
pub(crate) fn order_created(order_id: OrderId, sku: &str, price_minor: i64) -> Event {
    let line = events::OrderLine { sku: Sku(sku.to_owned()), quantity: 1, unit_price_minor: price_minor };
    Event::OrderCreated(OrderCreated {
        order_id,
        version: 1,
        lines: vec![line],
        total_minor: price_minor,
        currency: "EUR".to_owned(),
        payment_token: "tok_good".to_owned(),
        ..OrderCreated::default()
    })
}
