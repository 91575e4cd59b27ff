//! Being told to end, by Ctrl-C or SIGTERM.

use anyhow::anyhow;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Both signals, heard from when this is made: who then starts servers can delete them before it ends.
pub struct Interrupt {
    interrupt: Signal,
    term: Signal,
}

impl Interrupt {
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, term: signal(SignalKind::terminate())? })
    }

    /// Waits until there was one.
    pub async fn heard(mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.term.recv() => {}
        }
    }

    /// What comes of `work`, which is dropped, and an error, if there is a signal before.
    pub async fn unless<T>(self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            done = work => done,
            () = self.heard() => Err(anyhow!("interrupted")),
        }
    }
}
