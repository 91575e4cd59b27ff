//! Handles Ctrl-C and SIGTERM.

use anyhow::anyhow;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Catches SIGINT and SIGTERM for a command that must clean up before it exits. The signals are caught from the moment
/// the `Interrupt` is created. Create it before starting temporary servers. Otherwise a signal could end the command
/// and leave those servers running.
pub struct Interrupt {
    interrupt: Signal,
    term: Signal,
}

impl Interrupt {
    /// Installs the signal handlers.
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, term: signal(SignalKind::terminate())? })
    }

    /// Waits until SIGINT or SIGTERM has arrived.
    pub async fn wait(mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.term.recv() => {}
        }
    }

    /// Runs `work` and returns its result. If a signal arrives first, drops `work` and returns an error.
    pub async fn run_until_signal<T>(
        self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        tokio::select! {
            done = work => done,
            () = self.wait() => Err(anyhow!("interrupted")),
        }
    }
}
