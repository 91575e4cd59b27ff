//! The commands that apply only to the coffee shop.

pub(crate) mod order;
pub(crate) mod reconcile;
pub(crate) mod stock;
pub(crate) mod verify;
