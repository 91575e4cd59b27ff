//! The error that stops a relay.

/// An error that stops the relay. A failed iteration is a [`TurnError`](crate::TurnError) instead, and is retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid. There is one message for each violated rule. In `Mode::UntilDrained`, this includes
    /// a URL that leads to no usable outbox, or to a stopped stream.
    #[error("invalid relay settings: {}", .0.join("; "))]
    Options(Vec<String>),
    /// The relay of the named source may have sent old events after newer ones. It stopped, and could neither repair
    /// their keys in time nor leave that to another replica.
    #[error("sources.{0}: a key of a compacted topic may end on an old event: run `brewctl outbox verify`")]
    LateCopies(String),
    /// A worker panicked, which indicates a bug.
    #[error("a relay worker panicked")]
    Panicked(#[from] tokio::task::JoinError),
}
