//! Checks that the data in Postgres and Kafka is consistent.
//!
//! [`outbox`] compares one outbox of any application with Kafka, and works while its publishers are running. The other
//! items check the whole coffee shop, and are re-exported from [`crate::shop::verify`].

pub(crate) mod gaps;
pub(crate) mod inbox;
pub mod outbox;
pub(crate) mod unapplied;

pub use crate::{compat::*, shop::verify::*};
