//! Marks rows as published after CDC has sent them. A background task does the marking, so that the next batch does not
//! have to wait.

use std::time::Duration;

use outbox::cdc::{Mark, Marks};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

/// The number of commands that can be queued for the marking task. While the queue is full, no further batch is sent.
const QUEUE_CAPACITY: usize = 64;
/// How long the marking task collects rows before it marks them in one transaction.
const MARK_LINGER: Duration = Duration::from_millis(50);
/// The marking task stops collecting early once it has this many rows.
const MARK_BATCH_ROWS: usize = 5_000;
/// A row can arrive from the WAL before it is visible in the table. The marking task retries such a row after this
/// wait.
const VISIBILITY_RETRY_WAIT: Duration = Duration::from_millis(5);
/// How long [`Marker::close`] waits for queued rows to become visible. A row that stays unmarked is later sent again.
const CLOSE_GRACE: Duration = Duration::from_secs(2);

enum Command {
    Mark(Vec<Mark>, Option<u64>),
    Flush(oneshot::Sender<()>),
}

pub(crate) struct Marker {
    commands: mpsc::Sender<Command>,
    /// Every sent row that was committed up to this LSN is marked, so the replication slot may advance to this LSN.
    pub(crate) marked_lsn: watch::Receiver<u64>,
    /// `None` once the task has failed and its error has been returned to a caller.
    task: Option<JoinHandle<Result<(), outbox::Error>>>,
}

impl Marker {
    pub(crate) fn start(marks: Marks, from: u64) -> Self {
        let (commands, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (upto, marked_lsn) = watch::channel(from);
        Self { commands, marked_lsn, task: Some(tokio::spawn(mark_batches(marks, receiver, upto))) }
    }

    /// Queues `rows`, which Kafka has acknowledged, to be marked. `upto` is the LSN to which the replication slot may
    /// advance once these rows and all earlier queued rows are marked.
    pub(crate) async fn mark(&mut self, rows: Vec<Mark>, upto: Option<u64>) -> Result<(), outbox::Error> {
        self.enqueue(Command::Mark(rows, upto)).await
    }

    /// Waits until every queued row is marked.
    pub(crate) async fn flush(&mut self) -> Result<(), outbox::Error> {
        let (done, flushed) = oneshot::channel();
        self.enqueue(Command::Flush(done)).await?;
        if flushed.await.is_err() {
            return self.task_error().await;
        }
        Ok(())
    }

    /// Marks the queued rows and stops the task. Waits up to [`CLOSE_GRACE`] for rows that are not yet visible. Returns
    /// the LSN up to which all sent rows are marked, and the task's result.
    pub(crate) async fn close(self) -> (u64, Result<(), outbox::Error>) {
        let Self { commands, marked_lsn, task } = self;
        drop(commands);
        let result = match task {
            Some(task) => task.await.unwrap_or(Err(outbox::Error::StreamEnded)),
            None => Ok(()),
        };
        (*marked_lsn.borrow(), result)
    }

    async fn enqueue(&mut self, command: Command) -> Result<(), outbox::Error> {
        match self.commands.send(command).await {
            Ok(()) => Ok(()),
            Err(_) => self.task_error().await,
        }
    }

    /// Returns the error that ended the task. Until `close` is called, only a failure can end the task.
    async fn task_error(&mut self) -> Result<(), outbox::Error> {
        if let Some(task) = self.task.take() {
            task.await.unwrap_or(Ok(()))?;
        }
        Err(outbox::Error::StreamEnded)
    }
}

async fn mark_batches(
    mut marks: Marks,
    mut commands: mpsc::Receiver<Command>,
    upto: watch::Sender<u64>,
) -> Result<(), outbox::Error> {
    let mut flushes: Vec<oneshot::Sender<()>> = Vec::new();
    let mut close_deadline: Option<Instant> = None;
    loop {
        // Rows that were not yet visible must be retried even if no command arrives.
        let first =
            if marks.is_empty() { commands.recv().await } else { recv_until_retry(&mut commands).await };
        let mut closed = first.is_none() && commands.is_closed();
        let until = Instant::now() + MARK_LINGER;
        let mut next = first;
        loop {
            match next {
                Some(Command::Mark(rows, position)) => marks.add(&rows, position),
                Some(Command::Flush(done)) => flushes.push(done),
                None => break,
            }
            if marks.len() >= MARK_BATCH_ROWS || !flushes.is_empty() {
                break;
            }
            next = tokio::time::timeout_at(until, commands.recv()).await.unwrap_or(None);
            closed = closed || (next.is_none() && commands.is_closed());
        }
        if !marks.is_empty()
            && let Some(position) = marks.mark().await?
        {
            upto.send_replace(position);
        }
        fail::fail_point!("relay-committed", |_| std::process::abort());
        if marks.is_empty() {
            for done in flushes.drain(..) {
                // Ignore a send error, because the caller may have cancelled the flush.
                let _cancelled = done.send(());
            }
        }
        if closed {
            let limit = *close_deadline.get_or_insert(Instant::now() + CLOSE_GRACE);
            if marks.is_empty() || Instant::now() > limit {
                return Ok(());
            }
        }
    }
}

async fn recv_until_retry(commands: &mut mpsc::Receiver<Command>) -> Option<Command> {
    if commands.is_closed() && commands.is_empty() {
        tokio::time::sleep(VISIBILITY_RETRY_WAIT).await;
        return None;
    }
    tokio::time::timeout(VISIBILITY_RETRY_WAIT, commands.recv()).await.unwrap_or(None)
}
