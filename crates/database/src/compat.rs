//! The former names of renamed items, so that code written against earlier releases still compiles.

#[doc(hidden)]
#[deprecated(note = "use `Permit`")]
pub use crate::Permit as Place;
#[doc(hidden)]
#[deprecated(note = "use `poll_gauge`")]
pub use crate::poll_gauge as keep_told;
#[doc(hidden)]
#[deprecated(note = "use `with_timeout`")]
pub use crate::with_timeout as answered;
