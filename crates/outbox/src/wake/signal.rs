//! The wake-up within one process.

use serde::Deserialize;
use tokio::sync::watch;

/// How a writer wakes publishers.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WakeOptions {
    /// Whether publishers in other processes are woken after a commit.
    pub notify: bool,
}

/// Signals a commit to all [subscribers](Self::subscribe) in this process.
#[derive(Debug, Clone, Default)]
pub struct Wake(watch::Sender<()>);

impl Wake {
    /// Wakes the subscribers without blocking. Call it after the commit, never inside the transaction.
    pub fn wake(&self) {
        self.0.send_replace(());
    }

    /// Returns a receiver for all later wake-ups. Wake-ups that arrive while the receiver is busy are merged into one.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }
}
