//! The live figures. All viewers share one reading, and nothing is read while no page is open.

mod consumers;
mod outboxes;

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::sync::Mutex;

use crate::{Options, problem::Result};
pub(crate) use consumers::Consumers;
pub(crate) use outboxes::Backlog;

/// How long a reading is reused.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// Each outbox by name.
pub(crate) type Outboxes = Vec<(String, Result<Backlog>)>;

#[derive(Default)]
pub(crate) struct Monitor {
    outboxes: Mutex<Cache<Vec<outboxes::Reader>, Outboxes>>,
    consumers: Mutex<Cache<consumers::Reader, Consumers>>,
}

#[derive(Default)]
struct Cache<R, T> {
    reader: R,
    value: T,
    read_at: Option<Instant>,
}

impl<R, T> Cache<R, T> {
    fn is_stale(&self) -> bool {
        self.read_at.is_none_or(|at| at.elapsed() >= INTERVAL)
    }
}

impl Monitor {
    pub(crate) async fn outboxes(&self, options: &Options) -> Outboxes {
        let (mut cache, databases) = (self.outboxes.lock().await, options.databases.all());
        if cache.is_stale() {
            cache.reader.resize_with(databases.len(), Default::default);
            let read = join_all(
                cache.reader.iter_mut().zip(databases).map(|(reader, database)| reader.read(database)),
            )
            .await;
            cache.value = databases.iter().map(|database| database.name.clone()).zip(read).collect();
            cache.read_at = Some(Instant::now());
        }
        cache.value.clone()
    }

    pub(crate) async fn consumers(&self, options: &Options) -> Consumers {
        let mut cache = self.consumers.lock().await;
        if cache.is_stale() {
            cache.value = cache.reader.read(options).await;
            cache.read_at = Some(Instant::now());
        }
        cache.value.clone()
    }

    /// Makes the next page show the effect of an operator action.
    pub(crate) async fn expire(&self) {
        self.outboxes.lock().await.read_at = None;
    }
}
