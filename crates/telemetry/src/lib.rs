//! Logs, traces and metrics for all services: initialization, span and metric definitions, and trace context
//! propagation.

pub mod catalogue;
mod compat;
pub mod context;
mod event_type;
mod export;
mod init;
#[doc(hidden)]
pub mod internal;
pub mod metrics;
#[doc(hidden)]
pub mod proxy;
mod reason;
mod repeats;
pub mod rpc;
mod send_span;
pub mod spans;
mod terminal;

pub use init::{Error, Guard, flush_spans, init, init_traces, init_traces_to};
pub use reason::Reason;

/// Returns `BREW_VERSION`, which container images set, or else the crate version.
#[must_use]
pub fn version() -> String {
    export::variable("BREW_VERSION").unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned())
}

/// Formats an error and all its causes on one line. A database error can quote a row, so log the error of a statement
/// that handles events with `database::reason` instead.
#[must_use]
pub fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    // Skip a cause if its text is already part of the previous error's message.
    texts.dedup_by(|cause, error| error.contains(&format!(": {cause}")));
    texts.join(": ")
}
