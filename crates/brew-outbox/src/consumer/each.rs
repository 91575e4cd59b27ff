//! Adapts a function that handles one JSON event at a time into a [`BatchHandler`].

use std::marker::PhantomData;

use events::Envelope;
use messaging::Received;
use sea_orm::DatabaseTransaction;
use serde::de::DeserializeOwned;

use super::{
    failure::Failure,
    handler::{Batch, BatchHandler},
};

/// A consumed event.
#[derive(Debug)]
#[non_exhaustive]
pub struct Message<'a, E> {
    /// The event's aggregate, type, ids and trace context.
    pub envelope: &'a Envelope,
    /// The event's decoded payload.
    pub event: &'a E,
}

/// The handler that [`each`] returns.
pub struct Each<E, F> {
    handler: F,
    event: PhantomData<fn() -> E>,
}

/// Creates a [`BatchHandler`] that passes each new event and the open transaction to `handler`. A record whose payload
/// cannot be deserialized as `E` becomes a dead letter. A tombstone is read as JSON `null`, so `Option<E>` accepts it.
///
/// If the transaction is rolled back, `handler` is called again with the same event. It must therefore have no side
/// effects outside the transaction.
pub fn each<E, F>(handler: F) -> Each<E, F>
where
    E: DeserializeOwned,
    F: AsyncFn(&DatabaseTransaction, Message<'_, E>) -> Result<(), Failure>,
{
    Each { handler, event: PhantomData }
}

impl<E, F> BatchHandler for Each<E, F>
where
    E: DeserializeOwned,
    F: AsyncFn(&DatabaseTransaction, Message<'_, E>) -> Result<(), Failure>,
{
    type Event = E;
    type Output = ();

    fn decode(&self, envelope: &Envelope, record: &Received) -> Result<Option<E>, String> {
        // An empty payload from Brew is a tombstone only if the record has the tombstone header. Other producers do not
        // set that header, so their empty payloads always count as tombstones. Their records are recognised by an empty
        // `envelope.source`.
        let is_marked = record.header(events::header::TOMBSTONE).is_some() || envelope.source.is_empty();
        let is_tombstone = record.payload.is_empty() && is_marked;
        let json = if is_tombstone { b"null" } else { &record.payload[..] };
        serde_json::from_slice(json).map(Some).map_err(|error| match json {
            [b'"', b'{' | b'[', ..] => {
                "the payload is a string that contains JSON, so it was probably encoded twice".to_owned()
            }
            _ => format!("payload cannot be read: {error}"),
        })
    }

    async fn apply(&self, tx: &DatabaseTransaction, batch: Batch<'_, E>) -> Result<(), Failure> {
        for &(envelope, event) in batch.events {
            (self.handler)(tx, Message { envelope, event }).await?;
        }
        Ok(())
    }
}
