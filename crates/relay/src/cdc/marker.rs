//! Marks behind the stream, in a task of its own, so that the next batch need not wait for them.

use std::time::Duration;

use outbox::{Mark, Marks};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

/// Batches that may wait for their marks; more, and the stream waits, too.
const WAITING: usize = 64;
/// A mark waits so long for others to go with it, unless they are so many.
const LAZY: Duration = Duration::from_millis(50);
const MANY: usize = 5_000;
/// When to look again for rows that the table does not show yet.
const AGAIN: Duration = Duration::from_millis(5);
/// How long such rows are waited for at the end. One that is not marked is sent again.
const GRACE: Duration = Duration::from_secs(2);

enum Order {
    Mark(Vec<Mark>, Option<u64>),
    Flush(oneshot::Sender<()>),
}

pub(crate) struct Marker {
    orders: mpsc::Sender<Order>,
    /// Up to where all is marked.
    pub(crate) marked: watch::Receiver<u64>,
    /// None: it has failed, and its error was given to who asked then.
    task: Option<JoinHandle<Result<(), outbox::Error>>>,
}

impl Marker {
    pub(crate) fn start(marks: Marks, from: u64) -> Self {
        let (orders, waiting) = mpsc::channel(WAITING);
        let (upto, marked) = watch::channel(from);
        Self { orders, marked, task: Some(tokio::spawn(work(marks, waiting, upto))) }
    }

    /// `rows` are in Kafka; with them, all that was committed up to `upto` is.
    pub(crate) async fn mark(&mut self, rows: Vec<Mark>, upto: Option<u64>) -> Result<(), outbox::Error> {
        self.tell(Order::Mark(rows, upto)).await
    }

    /// Returns when all that was told is marked.
    pub(crate) async fn flush(&mut self) -> Result<(), outbox::Error> {
        let (done, flushed) = oneshot::channel();
        self.tell(Order::Flush(done)).await?;
        if flushed.await.is_err() {
            return self.end().await;
        }
        Ok(())
    }

    /// Marks what was told, as far as can be seen within two seconds, and ends.
    pub(crate) async fn close(self) -> (u64, Result<(), outbox::Error>) {
        let Self { orders, marked, task } = self;
        drop(orders);
        let end = match task {
            Some(task) => task.await.unwrap_or(Err(outbox::Error::StreamEnded)),
            None => Ok(()),
        };
        (*marked.borrow(), end)
    }

    async fn tell(&mut self, order: Order) -> Result<(), outbox::Error> {
        match self.orders.send(order).await {
            Ok(()) => Ok(()),
            Err(_) => self.end().await,
        }
    }

    /// Why the task has ended, which it does of itself only when it fails.
    async fn end(&mut self) -> Result<(), outbox::Error> {
        match self.task.take() {
            Some(task) => match task.await {
                Ok(Err(error)) => Err(error),
                Ok(Ok(())) | Err(_) => Err(outbox::Error::StreamEnded),
            },
            None => Err(outbox::Error::StreamEnded),
        }
    }
}

async fn work(
    mut marks: Marks,
    mut orders: mpsc::Receiver<Order>,
    upto: watch::Sender<u64>,
) -> Result<(), outbox::Error> {
    let mut flushes: Vec<oneshot::Sender<()>> = Vec::new();
    let mut give_up: Option<Instant> = None;
    loop {
        // Rows that were not seen are looked for again, soon.
        let first = if marks.is_empty() { orders.recv().await } else { soon(&mut orders).await };
        let mut closed = first.is_none() && orders.is_closed();
        let until = Instant::now() + LAZY;
        let mut next = first;
        loop {
            match next {
                Some(Order::Mark(rows, position)) => marks.add(&rows, position),
                Some(Order::Flush(done)) => flushes.push(done),
                None => break,
            }
            if marks.len() >= MANY || !flushes.is_empty() {
                break;
            }
            next = tokio::time::timeout_at(until, orders.recv()).await.unwrap_or(None);
            closed = closed || (next.is_none() && orders.is_closed());
        }
        if !marks.is_empty()
            && let Some(position) = marks.mark().await?
        {
            upto.send_replace(position);
        }
        fail::fail_point!("relay-committed", |_| std::process::abort());
        if marks.is_empty() {
            for done in flushes.drain(..) {
                // Who asked may have gone.
                let _gone = done.send(());
            }
        }
        if closed {
            let limit = *give_up.get_or_insert(Instant::now() + GRACE);
            if marks.is_empty() || Instant::now() > limit {
                return Ok(());
            }
        }
    }
}

async fn soon(orders: &mut mpsc::Receiver<Order>) -> Option<Order> {
    if orders.is_closed() && orders.is_empty() {
        tokio::time::sleep(AGAIN).await;
        return None;
    }
    tokio::time::timeout(AGAIN, orders.recv()).await.unwrap_or(None)
}
