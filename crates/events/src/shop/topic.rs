//! The shop's topics. Every record key has the form `order-42`.

/// The topic of order-service's events.
pub const ORDERS: &str = "brew.orders.v1";
/// The topic of inventory-service's events.
pub const INVENTORY: &str = "brew.inventory.v1";
/// The topic of payment-service's events.
pub const PAYMENTS: &str = "brew.payments.v1";

/// All of the shop's event topics.
pub const ALL: [&str; 3] = [ORDERS, INVENTORY, PAYMENTS];
