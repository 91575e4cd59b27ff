//! The use cases, one per file. A use case that changes data begins a transaction, loads the state, applies the rules
//! in `domain`, stores the result together with any outbox events, and commits.

mod apply_answers;
mod cancel_order;
mod expire_orders;
mod get_order;
mod list_orders;
mod place_order;
mod rebuild;
mod transitions;

pub(crate) use apply_answers::apply;
pub(crate) use cancel_order::cancel_order;
pub(crate) use expire_orders::end_stall;
pub use expire_orders::expire_orders;
pub(crate) use get_order::get_order;
pub(crate) use list_orders::list_orders;
pub(crate) use place_order::place_orders;
pub use place_order::{Placed, place_order};
pub(crate) use rebuild::Rebuilder;
