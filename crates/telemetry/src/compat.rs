//! Keeps code that was written against earlier releases working.

use std::time::SystemTime;

use crate::send_span::{Send, record_send};
#[doc(hidden)]
#[deprecated(note = "use `enabled`")]
pub use crate::spans::enabled as on;

/// Records the span for an attempt to send a record, from `began` until now. Call it only for a
/// [`sampled`](crate::spans::sampled) trace.
pub fn send(send: &Send<'_>, began: SystemTime) {
    record_send(send, "", began);
}
