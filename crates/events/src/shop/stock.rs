//! The events that inventory-service publishes.

use serde::{Deserialize, Serialize};

use super::{OrderId, Sku};

/// The payload of `stock.reserved`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockReserved {
    /// The order that the reservation belongs to.
    pub order_id: OrderId,
    /// The version of the reservation after this event.
    pub version: i64,
    /// The reserved lines.
    pub lines: Vec<ReservedLine>,
}

/// An order line whose stock was reserved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedLine {
    /// The product.
    pub sku: Sku,
    /// The number of reserved units.
    pub quantity: i32,
}

/// The payload of `stock.rejected`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockRejected {
    /// The order that the reservation belongs to.
    pub order_id: OrderId,
    /// The version of the reservation after this event.
    pub version: i64,
    /// The lines for which there was not enough stock.
    pub short: Vec<RejectedLine>,
}

/// An order line for which there was not enough stock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedLine {
    /// The product.
    pub sku: Sku,
    /// The number of units ordered.
    pub wanted: i32,
    /// The number of units that were available.
    pub available: i64,
}

/// The payload of `stock.committed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockCommitted {
    /// The order that the reservation belongs to.
    pub order_id: OrderId,
    /// The version of the reservation after this event.
    pub version: i64,
}

/// The payload of `stock.released`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockReleased {
    /// The order that the reservation belongs to.
    pub order_id: OrderId,
    /// The version of the reservation after this event.
    pub version: i64,
    /// The released lines. The list is empty if no stock was reserved.
    pub lines: Vec<ReservedLine>,
}
