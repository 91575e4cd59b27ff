//! The former names of renamed items, which keep released programs compiling.

#[doc(hidden)]
#[deprecated(note = "use `shutdown_signal`")]
pub use crate::grpc::shutdown_signal as ending;
#[doc(hidden)]
#[deprecated(note = "use `poll_readiness`")]
pub use crate::poll_readiness as watch;
