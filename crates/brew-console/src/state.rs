//! The state that all requests share.

use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{monitor::Monitor, options::Options};

pub(crate) struct Console {
    pub(crate) options: Options,
    pub(crate) monitor: Monitor,
    /// This lock is held during each redrive or discard of dead letters, and during each crash lab step. These actions
    /// therefore run one at a time, so a double click does not redrive a dead letter twice.
    pub(crate) action: Mutex<()>,
    /// Limits the concurrent requests.
    pub(crate) requests: Arc<Semaphore>,
    /// Limits the concurrent requests of each customer.
    pub(crate) request_quota: auth::Quota,
    /// Limits the open server-sent event streams.
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) shutdown: CancellationToken,
}

/// The extractor that gives a handler the [`Console`].
pub(crate) type App = axum::extract::State<Arc<Console>>;
