//! The former names of renamed items, so that code written against earlier releases still compiles.

#[doc(hidden)]
#[deprecated(note = "use `shutdown_signal`")]
pub use crate::grpc::shutdown_signal as ending;
#[doc(hidden)]
#[deprecated(note = "use `poll_readiness`")]
pub use crate::poll_readiness as watch;
