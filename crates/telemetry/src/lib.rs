//! Logs, traces and metrics: one start for every service, the names of all that is told, and trace context in and out
//! of a string map.

pub mod catalogue;
pub mod context;
mod export;
mod init;
pub mod metrics;
#[doc(hidden)]
pub mod proxy;
pub mod rpc;
pub mod spans;

pub use init::{Error, Guard, flush_spans, init, init_traces, init_traces_to};

/// Which version this is: an image says it (`BREW_VERSION`), else the crates do.
#[must_use]
pub fn version() -> String {
    let told = std::env::var("BREW_VERSION").ok().filter(|version| !version.is_empty());
    told.unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned())
}

/// An error with everything that caused it, in one line.
#[must_use]
pub fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    // Some errors already contain the text of their cause.
    texts.dedup_by(|cause, error| error.contains(&format!(": {cause}")));
    texts.join(": ")
}
