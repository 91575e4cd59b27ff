//! The former names of renamed items, which keep released programs compiling.

#[doc(hidden)]
#[deprecated(note = "use `enabled`")]
pub use crate::spans::enabled as on;
