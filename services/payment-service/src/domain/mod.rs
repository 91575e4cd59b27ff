//! The rules for an order's payment. This module does no I/O.

mod payment;

pub use payment::{Impossible, Operation, Outcome, Payment, Status};
