//! Buffers a replication connection's messages up to a limit in bytes.

use std::sync::Arc;

use pgwire_replication::{Lsn, ReplicationClient, ReplicationEvent};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinSet,
};

use crate::Error;

/// A larger message is alone in the queue.
const MAX_BYTES: usize = 256 << 10;

/// Dropping it closes the connection.
pub(super) struct Queue {
    messages: mpsc::UnboundedReceiver<Queued>,
    /// `None` asks the task to close the connection.
    confirmed: Option<watch::Sender<u64>>,
    task: JoinSet<Result<(), Error>>,
}

struct Queued {
    event: ReplicationEvent,
    _room: OwnedSemaphorePermit,
}

impl Queue {
    pub(super) fn start(client: ReplicationClient) -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        let (confirmed, confirmations) = watch::channel(0);
        let mut task = JoinSet::new();
        task.spawn(forward(client, sender, confirmations));
        Self { messages, confirmed: Some(confirmed), task }
    }

    /// This method is cancellation safe.
    pub(super) async fn receive(&mut self) -> Result<ReplicationEvent, Error> {
        match self.messages.recv().await {
            Some(queued) => Ok(queued.event),
            None => Err(self.until_ended().await.unwrap_or(Error::StreamEnded)),
        }
    }

    pub(super) fn confirm(&self, lsn: u64) {
        if let Some(confirmed) = &self.confirmed {
            confirmed.send_replace(lsn);
        }
    }

    pub(super) async fn close(&mut self) {
        self.confirmed = None;
        if let Some(error) = self.until_ended().await {
            tracing::debug!(%error, "failed to close the replication stream");
        }
    }

    async fn until_ended(&mut self) -> Option<Error> {
        self.task.join_next().await?.ok()?.err()
    }
}

async fn forward(
    mut client: ReplicationClient,
    messages: mpsc::UnboundedSender<Queued>,
    mut confirmed: watch::Receiver<u64>,
) -> Result<(), Error> {
    let room = Arc::new(Semaphore::new(MAX_BYTES));
    // The message that waits for room must survive a confirmation.
    let mut waiting = None;
    loop {
        let receive = async {
            loop {
                if let Some(bytes) = waiting.as_ref().map(size_in_queue)
                    && let Ok(permit) = Arc::clone(&room).acquire_many_owned(bytes).await
                    && let Some(event) = waiting.take()
                {
                    messages.send(Queued { event, _room: permit }).map_err(|_| Error::StreamEnded)?;
                }
                waiting = Some(client.recv().await?.ok_or(Error::StreamEnded)?);
            }
        };
        let changed = tokio::select! {
            biased;
            changed = confirmed.changed() => changed,
            failed = receive => return failed,
        };

        client.update_applied_lsn(Lsn::from_u64(*confirmed.borrow()));
        if changed.is_err() {
            return Ok(client.shutdown().await?);
        }
    }
}

fn size_in_queue(event: &ReplicationEvent) -> u32 {
    let bytes = match event {
        ReplicationEvent::XLogData { data, .. } | ReplicationEvent::Message { content: data, .. } => {
            data.len()
        }
        _ => 0,
    };
    MAX_BYTES.min(bytes + size_of::<Queued>()) as u32
}
