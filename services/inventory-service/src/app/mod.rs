//! The use cases, one per file. A use case that changes data begins a transaction, loads the state, applies the rules
//! in `domain`, stores the result together with any outbox events, and commits.

mod apply_orders;
mod rebuild;
mod restock;

pub(crate) use apply_orders::apply;
pub(crate) use rebuild::Rebuilder;
pub(crate) use restock::restock;
