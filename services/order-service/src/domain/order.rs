//! An order as the API returns it.

use events::OrderLine;
use time::OffsetDateTime;

use super::saga::Saga;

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
