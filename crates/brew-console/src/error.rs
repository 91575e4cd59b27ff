//! The error that stops the console. The `problem` module defines the error that fails only one request.

/// Why the console cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The access options are incomplete or invalid.
    #[error("{0}")]
    Access(&'static str),
    /// The HTTP server could not start, or failed while it was running.
    #[error("failed to serve the console")]
    Serve(#[from] std::io::Error),
}
