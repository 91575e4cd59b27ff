//! The live figures. All viewers share one reading, and nothing is read while no page is open.

mod consumers;
mod outboxes;

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::sync::Mutex;

use crate::{Options, problem::Result};
pub(crate) use consumers::Consumers;
pub(crate) use outboxes::Backlog;

/// How long a reading is reused at least.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
const REST_FACTOR: u32 = 25;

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
    fresh_until: Option<Instant>,
}

impl<R, T> Cache<R, T> {
    fn is_stale(&self) -> bool {
        self.fresh_until.is_none_or(|until| Instant::now() >= until)
    }

    /// A slow reading is reused for longer, so that the console leaves a busy server alone.
    fn store(&mut self, value: T, began: Instant) {
        self.value = value;
        self.fresh_until =
            Some(Instant::now() + (began.elapsed() * REST_FACTOR).clamp(INTERVAL, MAX_INTERVAL));
    }
}

impl Monitor {
    pub(crate) async fn outboxes(&self, options: &Options) -> Outboxes {
        let (mut cache, databases) = (self.outboxes.lock().await, options.databases.all());
        if cache.is_stale() {
            let began = Instant::now();
            cache.reader.resize_with(databases.len(), Default::default);
            let read = join_all(
                cache.reader.iter_mut().zip(databases).map(|(reader, database)| reader.read(database)),
            )
            .await;
            let value = databases.iter().map(|database| database.name.clone()).zip(read).collect();
            cache.store(value, began);
        }
        cache.value.clone()
    }

    pub(crate) async fn consumers(&self, options: &Options) -> Consumers {
        let mut cache = self.consumers.lock().await;
        if cache.is_stale() {
            let began = Instant::now();
            let value = cache.reader.read(options).await;
            cache.store(value, began);
        }
        cache.value.clone()
    }

    /// Makes the next page show the effect of an operator action.
    pub(crate) async fn expire(&self) {
        self.outboxes.lock().await.fresh_until = None;
    }
}
