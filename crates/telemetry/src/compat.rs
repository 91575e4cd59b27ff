//! The former names of renamed items, so that code written against earlier releases still compiles.

#[doc(hidden)]
#[deprecated(note = "use `enabled`")]
pub use crate::spans::enabled as on;
