//! The coffee shop's pages and HTTP API. Both call order-service through the `orders` module.

pub(crate) mod api;
mod orders;
pub(crate) mod pages;
