//! The rules for validating an order and for changing its state. This module does no I/O.

mod invalid;
mod new_order;
mod order;
mod saga;
mod state_names;

pub use invalid::Invalid;
pub use new_order::NewOrder;
pub(crate) use new_order::{MenuItem, PricedOrder, RequestedLine};
pub(crate) use order::Order;
pub use saga::Refused;
pub(crate) use saga::{Input, OrderStatus, PaymentAnswer, Saga, Step, StockAnswer};
