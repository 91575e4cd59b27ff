//! The coffee shop's pages and HTTP API. Both call order-service through `orders`.

pub(crate) mod api;
mod orders;
pub(crate) mod pages;
