//! The requests that an HTTP handler gets, and the meaning of its answers. `inbox-receiver` and the self-test for
//! handlers share this crate, so that they cannot disagree. It has no supported API.
#![doc(hidden)]

pub mod batch;
pub mod single;

use reqwest::StatusCode;

/// Whether `status` means that the posted event can never be applied.
#[must_use]
pub fn is_rejection(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 413 | 415 | 422)
}
