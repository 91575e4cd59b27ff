//! The events that order-service publishes.

use serde::{Deserialize, Serialize};

use super::{OrderId, Sku};

/// The payload of `order.created`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderCreated {
    /// The new order.
    pub order_id: OrderId,
    /// The order's version after this event, which is always 1.
    pub version: i64,
    /// The customer who placed the order. Events up to version 1.6.0 lack it.
    pub customer: Option<String>,
    /// The key of the customer's request, by which order-service recognises a repeat after a database restore. It need
    /// not be secret, because it works only for this customer. Events up to version 1.6.0 lack it.
    pub idempotency_key: Option<String>,
    /// The order's lines. Each SKU appears once.
    pub lines: Vec<OrderLine>,
    /// The total of all lines, in minor units.
    pub total_minor: i64,
    /// The ISO 4217 currency code.
    #[serde(deserialize_with = "super::currency")]
    pub currency: String,
    /// The provider's token for the customer's payment method. It is never a card number.
    #[serde(default)]
    pub payment_token: String,
}

/// One line of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderLine {
    /// The product.
    pub sku: Sku,
    /// The number of units, at least 1.
    pub quantity: i32,
    /// The price of one unit, in minor units.
    pub unit_price_minor: i64,
}

/// The payload of `order.confirmed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderConfirmed {
    /// The order's id.
    pub order_id: OrderId,
    /// The order's version after this event.
    pub version: i64,
    /// The amount to capture, in minor units.
    pub total_minor: i64,
    /// The ISO 4217 currency code.
    #[serde(deserialize_with = "super::currency")]
    pub currency: String,
}

/// The payload of `order.cancelled`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderCancelled {
    /// The order's id.
    pub order_id: OrderId,
    /// The order's version after this event.
    pub version: i64,
    /// The reason for the cancellation.
    pub reason: CancelReason,
}

/// Why an order was cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CancelReason {
    /// There was not enough stock for at least one line.
    OutOfStock,
    /// The payment provider declined the authorization.
    PaymentDeclined,
    /// The authorized amount could not be captured.
    CaptureFailed,
    /// The result of the stock reservation or of the payment did not arrive in time.
    TimedOut,
    /// The customer cancelled the order.
    Requested,
}

impl CancelReason {
    /// The name that payloads and database rows use for this reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OutOfStock => "out_of_stock",
            Self::PaymentDeclined => "payment_declined",
            Self::CaptureFailed => "capture_failed",
            Self::TimedOut => "timed_out",
            Self::Requested => "requested",
        }
    }

    /// Parses a name that [`Self::as_str`] returns.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::OutOfStock, Self::PaymentDeclined, Self::CaptureFailed, Self::TimedOut, Self::Requested]
            .into_iter()
            .find(|reason| reason.as_str() == text)
    }
}

/// The payload of `order.completed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderCompleted {
    /// The order's id.
    pub order_id: OrderId,
    /// The order's version after this event.
    pub version: i64,
}
