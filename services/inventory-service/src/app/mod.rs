//! The use cases, one per file. A use case that changes data begins a transaction, loads the state, applies the rules
//! in `domain`, stores the result together with any outbox events, and commits.

mod apply_orders;
mod find_stock;
mod rebuild;
mod restock;

pub(crate) use apply_orders::apply;
pub(crate) use find_stock::{get_stock, list_stock};
pub(crate) use rebuild::Rebuilder;
pub(crate) use restock::restock;
