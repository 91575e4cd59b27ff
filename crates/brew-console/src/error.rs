//! The error that stops the console. `problem` has the error of a single request.

/// Why the console cannot run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The access options are incomplete.
    #[error("{0}")]
    Access(&'static str),
    /// The listener failed.
    #[error("failed to serve the console")]
    Serve(#[from] std::io::Error),
}
