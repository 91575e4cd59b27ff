//! Combines `PlaceOrder` calls that are waiting for a database connection into one transaction.
//!
//! Each `PlaceOrder` call joins a queue and waits for a database connection. If at least `MIN_BATCH` orders are queued
//! when a call gets a connection, that call places all of them in one transaction. Otherwise it places only its own
//! order, so batching adds no delay at low load. The shared transaction may fail, or it may skip an order. Each
//! affected call then retries its own order in a separate transaction. The idempotency key makes that retry safe.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use database::Gate;
use sea_orm::DatabaseConnection;
use tokio::sync::oneshot;

use crate::{
    Error,
    app::{Placed, place_order, place_orders},
    domain::{NewOrder, Order},
};

/// Minimum number of queued orders that are placed in one shared transaction. If fewer are queued, each `PlaceOrder`
/// call uses its own transaction.
const MIN_BATCH: usize = 10;

struct Waiting {
    ticket: u64,
    new: NewOrder,
    trace: BTreeMap<String, String>,
    placed: oneshot::Sender<Order>,
}

/// The orders that are waiting to be placed. There is at most one per gRPC call in progress, so `grpc.max_calls` limits
/// the queue's length.
#[derive(Default)]
struct Queue {
    last_ticket: u64,
    waiting: Vec<Waiting>,
}

pub(crate) struct GroupCommit {
    db: DatabaseConnection,
    gate: Arc<Gate>,
    topic: String,
    answer_timeout: Duration,
    queue: Mutex<Queue>,
}

impl GroupCommit {
    pub(crate) fn new(
        db: DatabaseConnection,
        gate: Arc<Gate>,
        topic: String,
        answer_timeout: Duration,
    ) -> Self {
        Self { db, gate, topic, answer_timeout, queue: Mutex::default() }
    }

    pub(crate) async fn place(&self, new: NewOrder) -> Result<Placed, Error> {
        let (ticket, mut result) = self.enqueue(new.clone());
        let batched = tokio::select! {
            batched = &mut result => batched,
            connection = self.gate.enter() => {
                let connection = connection?;
                match self.take_batch(ticket) {
                    batch if batch.len() == 1 => return self.place_alone(new).await,
                    batch => self.place_batch(batch).await,
                }
                drop(connection);
                result.await
            }
        };
        match batched {
            Ok(order) => Ok(Placed { order, replayed: false }),
            Err(_) => {
                let _connection = self.gate.enter().await?;
                self.place_alone(new).await
            }
        }
    }

    async fn place_alone(&self, new: NewOrder) -> Result<Placed, Error> {
        place_order(&self.db, &self.topic, self.answer_timeout, new).await
    }

    async fn place_batch(&self, batch: Vec<Waiting>) {
        if batch.is_empty() {
            return;
        }
        let (requests, callers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|one| ((one.new, one.trace), one.placed)).unzip();
        // If the batch fails, each `PlaceOrder` call retries in its own transaction and reports its own error.
        let orders = place_orders(&self.db, &self.topic, self.answer_timeout, &requests)
            .await
            .inspect_err(|error| tracing::warn!(%error, "a batch of orders failed; placing each order alone"))
            .unwrap_or_default();
        for (caller, order) in callers.into_iter().zip(orders) {
            let _cancelled = order.map(|order| caller.send(order).is_err());
        }
    }

    fn enqueue(&self, new: NewOrder) -> (u64, oneshot::Receiver<Order>) {
        let ((placed, result), trace) = (oneshot::channel(), telemetry::context::current());
        let mut queue = self.queue();
        queue.last_ticket += 1;
        let ticket = queue.last_ticket;
        queue.waiting.push(Waiting { ticket, new, trace, placed });
        (ticket, result)
    }

    /// Removes orders from the queue and returns them. Takes all orders if at least `MIN_BATCH` are queued, and
    /// otherwise only the order with `ticket`. Returns an empty batch if another `PlaceOrder` call has already taken
    /// the order with `ticket`.
    fn take_batch(&self, ticket: u64) -> Vec<Waiting> {
        let waiting = &mut self.queue().waiting;
        match waiting.iter().position(|one| one.ticket == ticket) {
            None => Vec::new(),
            Some(_) if waiting.len() >= MIN_BATCH => std::mem::take(waiting),
            Some(own) => vec![waiting.remove(own)],
        }
    }

    /// Locks the queue and removes the entries whose gRPC calls were cancelled.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.waiting.retain(|one| !one.placed.is_closed());
        queue
    }
}
