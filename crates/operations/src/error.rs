//! The error type that this crate's functions return.

/// The result of an operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "a name that says enough has no comment")]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    /// The operation stopped early, and can be run again.
    #[error("{0}")]
    Unfinished(String),
    /// The inbox is missing or lacks a migration. The text names the command that fixes that.
    #[error("{0}")]
    InboxSchema(&'static str),
    /// One step of an operation failed. The string describes the step, and the boxed error is the cause.
    #[error("{0}")]
    Step(String, #[source] Box<Self>),
    #[error(transparent)]
    Url(#[from] database::ConnectionStringError),
    #[error(transparent)]
    Postgres(#[from] tokio_postgres::Error),
    #[error(transparent)]
    Outbox(#[from] outbox::Error),
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// A gRPC server is unreachable.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The temporary file in which a `verify` command stores rows and records is damaged.
    #[error(transparent)]
    Spool(#[from] postcard::Error),
    /// A task on a blocking thread panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Wraps an error in [`Error::Step`].
pub(crate) trait Context<T> {
    fn context(self, step: impl Into<String>) -> Result<T>;
}

impl<T, E: Into<Error>> Context<T> for Result<T, E> {
    fn context(self, step: impl Into<String>) -> Result<T> {
        self.map_err(|error| Error::Step(step.into(), Box::new(error.into())))
    }
}
