//! A handler for single JSON events, as an adapter over [`BatchHandler`].

use std::marker::PhantomData;

use sea_orm::DatabaseTransaction;
use serde::de::DeserializeOwned;

use super::{Batch, BatchHandler, Envelope, Failure, Received};

/// A consumed event.
#[derive(Debug)]
#[non_exhaustive]
pub struct Message<'a, E> {
    /// Its aggregate, type, ids and trace context.
    pub envelope: &'a Envelope,
    /// Its payload.
    pub event: &'a E,
}

/// The result of [`each`].
pub struct Each<E, F> {
    handler: F,
    event: PhantomData<fn() -> E>,
}

/// Calls `handler` for each new event, with the open transaction. A payload that is not an `E` becomes a dead letter. A
/// tombstone is read as JSON `null`, so `Option<E>` accepts it.
///
/// An event is passed again if its transaction is rolled back, so the handler must act only through the transaction.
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

    fn decode(&self, _: &Envelope, record: &Received) -> Result<Option<E>, String> {
        let is_tombstone = record.payload.is_empty() && record.header(events::header::TOMBSTONE).is_some();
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
