//! The transactional outbox for Postgres and Kafka, in one crate.
//!
//! | Feature | Provides |
//! | --- | --- |
//! | `sea-orm`, `sqlx`, `tokio-postgres` | [`append`], [`schedule`] and [`accept`] in that driver's transactions. |
//! | `batch` | `append_already_locked`, which appends many events in one statement but takes no locks. |
//! | `relay` | `Relay`, which publishes in this process. `outbox-publisher` does the same as a separate program. |
//! | `consumer` | `Consumer`, which applies each event once, in a SeaORM transaction. |
//!
//! The `relay` and `consumer` features also provide `migrate` and `create_topic`.
#![cfg_attr(
    all(feature = "relay", feature = "consumer"),
    doc = concat!("\n# Example\n\n```no_run\n", include_str!("../examples/library.rs"), "```")
)]

mod accept;
mod append;
#[cfg(feature = "consumer")]
pub mod consumer;
#[cfg(feature = "relay")]
mod publish;
#[cfg(feature = "setup")]
mod setup;
mod timers;
mod transaction;

pub use accept::{accept, is_replay};
pub use append::{Event, append};
#[cfg(feature = "consumer")]
pub use consumer::{Consumer, Failure, Message};
#[cfg(feature = "batch")]
pub use outbox::{NewEvent, append_already_locked};
#[cfg(feature = "relay")]
pub use publish::Relay;
#[cfg(feature = "sea-orm")]
pub use sea_orm;
pub use timers::{Due, cancel, cancel_in_schema, schedule};
pub use transaction::{Parameter, Transaction};
#[cfg(feature = "setup")]
pub use {
    messaging::KafkaOptions,
    setup::{create_topic, migrate},
    tokio_util::sync::CancellationToken,
};

/// The types of a [`Relay`]'s settings, and of its errors.
#[cfg(feature = "relay")]
pub mod relay {
    pub use ::relay::{Delivery, Error, Options, RecordFormat, Source, UpkeepOptions, WantedMode};
    pub use outbox::Wake;
}

/// Any error of this crate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The payload cannot be serialized as JSON.
    #[error("failed to serialize the event as JSON")]
    Json(#[from] serde_json::Error),
    /// An invalid database URL.
    #[cfg(feature = "setup")]
    #[error(transparent)]
    Url(#[from] database::ConnectionStringError),
    /// Connecting to the database, migrating it or appending a batch of events failed.
    #[cfg(any(feature = "batch", feature = "setup"))]
    #[error(transparent)]
    Outbox(#[from] outbox::Error),
    /// A Kafka error that a retry cannot fix.
    #[cfg(feature = "setup")]
    #[error(transparent)]
    Kafka(#[from] messaging::Error),
    /// Invalid relay options.
    #[cfg(feature = "relay")]
    #[error(transparent)]
    Relay(#[from] relay::Error),
    /// An inbox error.
    #[cfg(feature = "consumer")]
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// The inbox needs `migrate`, or the role lacks a grant. The text names the fix.
    #[cfg(feature = "consumer")]
    #[error("{0}")]
    UnusableInbox(&'static str),
    /// A replay or a rename of the consumer is unfinished, or the consumer has a new name.
    #[cfg(feature = "consumer")]
    #[error(transparent)]
    Stopped(consumer::StopReason),
    /// [`Event::follow_up`] was called on a binary event or a tombstone.
    #[error("the payload of a follow-up must be JSON")]
    FollowUpIsNotJson,
}
