//! The state that all requests share.

use std::sync::Arc;

use operations::Pool;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{checks::Checks, monitor::Monitor, options::Options};

pub(crate) struct Console {
    pub(crate) options: Options,
    pub(crate) monitor: Monitor,
    pub(crate) checks: Checks,
    /// The connections that the live pages share between their updates.
    pub(crate) live_pool: Mutex<Pool>,
    /// This lock is held during each action on events, and during each crash lab step. These actions therefore run one
    /// at a time, so a double click does not redrive a dead letter twice.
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
