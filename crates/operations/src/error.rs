//! The error type that this crate's functions return.

/// The result of an operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument is invalid.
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
    /// A connection string cannot be parsed.
    #[error(transparent)]
    Url(#[from] database::ConnectionStringError),
    /// A Postgres statement failed.
    #[error(transparent)]
    Postgres(#[from] tokio_postgres::Error),
    /// An outbox is unreachable or rejected the operation.
    #[error(transparent)]
    Outbox(#[from] outbox::Error),
    /// An inbox is unreachable or rejected the operation.
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// Kafka is unreachable or rejected the request.
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// A gRPC server is unreachable.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    /// A file cannot be read or written.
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
