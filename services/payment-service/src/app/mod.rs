//! The use cases, one per file. A use case that changes data begins a transaction, loads the state, applies the rules
//! in `domain`, stores the result together with any outbox events, and commits.

mod apply_orders;
mod get_payment;
mod rebuild;
mod settle_call;
mod take_call;

pub(crate) use apply_orders::apply;
pub use get_payment::get_payment;
pub(crate) use rebuild::Rebuilder;
pub use settle_call::settle_calls;
pub(crate) use settle_call::withdraw_call;
pub use take_call::take_calls;

pub use crate::store::calls::{Call, Leased, Pick, postpone_call};
