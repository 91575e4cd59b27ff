//! The error that stops a relay.

/// An error that stops the relay. A failed iteration is a [`TurnError`](crate::TurnError) instead, and is retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid. There is one message for each violated rule.
    #[error("invalid relay settings: {}", .0.join("; "))]
    Options(Vec<String>),
    /// The named source cannot be drained until an operator acts. Its URL leads to no usable outbox, its schema is old,
    /// or its stream has stopped. A relay that runs until shutdown waits instead.
    #[error("sources.{0}: {1}")]
    NeedsOperator(String, outbox::Error),
    /// The named source cannot be drained, because its brokers belong to another cluster, or because one of its topics
    /// is stopped. A relay that runs until shutdown waits instead.
    #[error("sources.{0}: {1}")]
    Undeliverable(String, String),
    /// The relay of the named source may have sent old events after newer ones. It stopped, and could neither repair
    /// their keys in time nor leave that to another replica.
    #[error("sources.{0}: a key of a compacted topic may end on an old event: run `brewctl outbox verify`")]
    LateCopies(String),
    /// A worker panicked, which indicates a bug.
    #[error("a relay worker panicked")]
    Panicked(#[from] tokio::task::JoinError),
}
