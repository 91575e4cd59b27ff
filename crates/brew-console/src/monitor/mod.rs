//! Reads and caches the outbox backlogs and consumer lags that the console shows. All visitors share the cached values,
//! which are refreshed only when a page or an API request needs them.

mod consumers;
mod outboxes;

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::sync::Mutex;

use crate::{options::Options, problem::Result};
pub(crate) use consumers::Consumers;
pub(crate) use outboxes::Backlog;

/// The minimum time for which a backlog or lag is cached. It is also the pause between updates of the Pipeline page.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// A result is cached for the duration of its read multiplied by this factor, but for at most `MAX_INTERVAL`.
const CACHE_FACTOR: u32 = 25;

/// The name and the backlog of each outbox.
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

    /// Caches `value`. `began` is the time at which reading it started. The slower the read was, the longer the value
    /// is cached, so that the console adds little load to a busy server.
    fn store(&mut self, value: T, began: Instant) {
        self.value = value;
        self.fresh_until =
            Some(Instant::now() + (began.elapsed() * CACHE_FACTOR).clamp(INTERVAL, MAX_INTERVAL));
    }
}

impl Monitor {
    pub(crate) async fn outboxes(&self, options: &Options) -> Outboxes {
        let (mut cache, databases) = (self.outboxes.lock().await, options.databases.all());
        if cache.is_stale() {
            let began = Instant::now();
            cache.reader.resize_with(databases.len(), Default::default);
            let readers = cache.reader.iter_mut().zip(databases);
            let read = join_all(readers.map(|(reader, database)| reader.read(database))).await;
            let named = databases.iter().zip(read);
            let value =
                named.filter_map(|(database, backlog)| Some((database.name.clone(), backlog?))).collect();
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

    /// Invalidates the cached backlogs, so that the next page shows the effect of an operator action.
    pub(crate) async fn expire(&self) {
        self.outboxes.lock().await.fresh_until = None;
    }
}
