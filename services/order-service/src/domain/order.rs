//! An order, and the `order.created` event that is published when it is placed.

use events::{Event, OrderCreated, OrderId, OrderLine};
use time::OffsetDateTime;

use super::saga::{OrderStatus, PaymentAnswer, Saga, StockAnswer};

/// A validated and priced order that has no id yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PricedOrder {
    /// The customer who places the order.
    pub customer: String,
    /// The idempotency key that the client sent.
    pub idempotency_key: String,
    /// The products, with their quantities and unit prices.
    pub lines: Vec<OrderLine>,
    /// The total price of all lines, in minor units.
    pub total_minor: i64,
    /// The ISO 4217 currency code.
    pub currency: String,
    /// The payment provider's token for the payment method.
    pub payment_token: String,
}

impl PricedOrder {
    /// Returns the pending order and its `order.created` event.
    #[must_use]
    pub fn place(self, id: OrderId, created_at: OffsetDateTime) -> (Order, Event) {
        let saga = Saga {
            order_id: id,
            total_minor: self.total_minor,
            currency: self.currency,
            status: OrderStatus::Pending,
            stock: StockAnswer::None,
            payment: PaymentAnswer::None,
            cancel_reason: None,
            version: 1,
        };
        let event = Event::OrderCreated(OrderCreated {
            order_id: id,
            version: saga.version,
            customer: Some(self.customer.clone()),
            idempotency_key: Some(self.idempotency_key),
            lines: self.lines.clone(),
            total_minor: saga.total_minor,
            currency: saga.currency.clone(),
            payment_token: self.payment_token,
        });
        (Order { saga, customer: self.customer, lines: self.lines, created_at }, event)
    }
}

/// A stored order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The order's id, total and current state.
    pub saga: Saga,
    /// The customer who placed the order.
    pub customer: String,
    /// The products, with their quantities and unit prices.
    pub lines: Vec<OrderLine>,
    /// When the order was accepted.
    pub created_at: OffsetDateTime,
}
