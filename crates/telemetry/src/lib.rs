//! Logs, traces and metrics for all services: initialization, span and metric definitions, and trace context
//! propagation.

pub mod catalogue;
pub mod context;
mod environment;
mod error;
mod event_type;
mod export;
mod init;
pub mod metrics;
#[cfg(feature = "output")]
pub mod output;
pub mod proxy;
mod reason;
mod repeats;
pub mod response_body;
pub mod rpc;
mod send_span;
pub mod spans;
mod terminal;

pub use environment::version;
pub use error::Error;
pub use init::{Guard, PLAIN_LOGS, flush_spans, init, init_traces, init_traces_to};
pub use reason::Reason;
pub use repeats::Repeats;
pub use terminal::escape_controls;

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
