//! Consistency checks.
//!
//! [`outbox`] compares any single outbox with Kafka, while its publishers run. The other items check the whole coffee
//! shop, and are re-exported from [`crate::shop::verify`].

pub mod outbox;

pub use crate::{compat::*, shop::verify::*};
