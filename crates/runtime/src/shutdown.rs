//! Turns SIGTERM and SIGINT into one cancellation token, which all long-running tasks of the process share.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::Duration,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// A forced exit comes at most this long before the end of the grace period.
const MAX_MARGIN: Duration = Duration::from_secs(1);
const LOG_TIMEOUT: Duration = Duration::from_millis(50);

static UNSAVED_WORK: AtomicUsize = AtomicUsize::new(0);

/// Represents work that no other process would retry. While a value exists, the forced exit of [`shutdown_within`] has
/// status 1.
#[derive(Debug)]
pub struct UnsavedWork(());

impl UnsavedWork {
    /// Registers such work until the value is dropped.
    #[must_use]
    pub fn register() -> Self {
        UNSAVED_WORK.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for UnsavedWork {
    fn drop(&mut self) {
        UNSAVED_WORK.fetch_sub(1, Relaxed);
    }
}

/// Returns a token that is cancelled at the first SIGTERM or SIGINT.
///
/// If `drains` is false, the first signal exits the process with status 143, as an unhandled SIGTERM would.
///
/// If `drains` is true, the process finishes its work in progress, and the signal starts the grace period `grace`. If
/// the process is still running shortly before that period ends, it exits with status 0, or 1 if it has
/// [`UnsavedWork`]. The margin is one second or a fifth of `grace`, whichever is less. A further SIGINT aborts the
/// process at once, as a user at a terminal expects.
///
/// The deadline is needed because the process can hang on an unreachable dependency while it drains, closes clients or
/// flushes spans. Abandoning these steps is safe. Postgres rolls back open transactions. Outbox rows that are not yet
/// marked as published are sent again, and records whose offsets are not yet committed are consumed again.
pub fn shutdown_within(drains: bool, grace: Duration) -> std::io::Result<CancellationToken> {
    // The signals have their own thread and runtime, because a write to a full log pipe can block every other thread.
    // The deadline must also hold while the main runtime shuts down and waits for its blocking tasks.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signals = {
        let _context = runtime.enter();
        Signals { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? }
    };

    let token = CancellationToken::new();
    let handle = signals.handle(drains, grace, token.clone());
    thread::Builder::new().name("signals".to_owned()).spawn(move || runtime.block_on(handle))?;
    Ok(token)
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    #[expect(clippy::disallowed_methods, reason = "the process has nothing to drain, or no time left")]
    async fn handle(mut self, drains: bool, grace: Duration, token: CancellationToken) {
        let signal = tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "interrupted",
        };
        if !drains {
            std::process::exit(143);
        }

        let deadline = sleep(grace - MAX_MARGIN.min(grace / 5));
        try_log(move || tracing::info!("{signal}: draining")).await;
        token.cancel();
        // A forced exit would skip the flush at the end of a normal shutdown.
        thread::spawn(telemetry::flush_spans);

        tokio::select! {
            () = deadline => {
                if UNSAVED_WORK.load(Relaxed) > 0 {
                    let message = "`drain_grace_ms` is running out; exiting with work that no other process will retry";
                    try_log(move || tracing::error!("{message}")).await;
                    std::process::exit(1);
                }
                let message = "`drain_grace_ms` is running out; exiting and leaving unfinished work to be retried";
                try_log(move || tracing::warn!("{message}")).await;
                std::process::exit(0);
            }
            _ = self.interrupt.recv() => {
                try_log(|| tracing::warn!("interrupted again: exiting without draining")).await;
                std::process::abort();
            }
        }
    }
}

async fn try_log(log: impl FnOnce() + Send + 'static) {
    let _pipe_may_be_full = timeout(LOG_TIMEOUT, spawn_blocking(log)).await;
}
