//! The requests that an HTTP handler gets, and the meaning of its answers. `inbox-receiver` and the self-test for
//! handlers share this module, so that they cannot disagree.

pub mod batch;
pub mod single;

use reqwest::StatusCode;

/// Whether `status` means that the posted event can never be applied.
#[must_use]
pub fn is_rejection(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 413 | 415 | 422)
}
