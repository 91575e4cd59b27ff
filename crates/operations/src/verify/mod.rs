//! Checks that the data in Postgres and Kafka is consistent.
//!
//! [`outbox`] compares an outbox with Kafka, and [`compare_inbox`] compares an inbox. Both work while the publishers
//! and consumers are running. [`crate::shop::verify`] checks the whole coffee shop.

mod gaps;
pub(crate) mod inbox;
pub mod outbox;
mod unapplied;

pub use self::{
    gaps::find_gaps,
    inbox::{Comparison, Matching, Missing, compare_inbox},
    unapplied::{describe_events, take_unjudged},
};
