//! Turns SIGTERM and SIGINT into one cancellation token, which all long-running tasks of the process share.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that is cancelled at the first SIGTERM or SIGINT.
///
/// If `drains` is true, the process finishes its work in progress after the first signal. A further SIGINT aborts it at
/// once, as a user at a terminal expects.
///
/// If `drains` is false, the first signal exits the process with status 143, as an unhandled SIGTERM would. Postgres
/// rolls back its open transactions.
///
/// # Errors
/// Returns an error if the signal handlers cannot be installed.
pub fn shutdown_token(drains: bool) -> std::io::Result<CancellationToken> {
    listen(drains, None)
}

/// Returns a token that is cancelled at the first SIGTERM or SIGINT, like [`shutdown_token`], and enforces a deadline.
/// The signal starts the grace period `grace`. If the process is still running shortly before that period ends, it
/// exits with status 0. The margin is one second or a fifth of `grace`, whichever is less.
///
/// The deadline is needed because the process can hang on an unreachable dependency while it drains, closes clients or
/// flushes spans. Abandoning these steps is safe. Postgres rolls back open transactions. Outbox rows that are not yet
/// marked as published are sent again, and records whose offsets are not yet committed are consumed again.
///
/// # Errors
/// Returns an error if the signal handlers cannot be installed.
pub fn shutdown_within(drains: bool, grace: Duration) -> std::io::Result<CancellationToken> {
    listen(drains, Some(grace))
}

/// Exits the process shortly before `grace` has passed. The margin is one second or a fifth of `grace`, whichever is
/// less. This uses an OS thread, because the deadline must also hold while tokio's runtime shuts down and waits for its
/// blocking tasks.
#[expect(clippy::disallowed_methods, reason = "ends a drain that is out of time, from outside the runtime")]
fn exit_before(grace: Duration) {
    // Flush the spans now, because a forced exit would skip the flush at the end of a normal shutdown.
    std::thread::spawn(telemetry::flush_spans);
    std::thread::spawn(move || {
        let time_to_exit = (grace / 5).min(Duration::from_secs(1));
        std::thread::sleep(grace - time_to_exit);
        tracing::warn!("`drain_grace_ms` is running out; exiting and leaving unfinished work to be retried");
        std::process::exit(0);
    });
}

#[expect(clippy::disallowed_methods, reason = "exits a process that has nothing to drain")]
fn listen(drains: bool, grace: Option<Duration>) -> std::io::Result<CancellationToken> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let token = CancellationToken::new();
    let cancel = token.clone();
    tokio::spawn(async move {
        let signal = tokio::select! {
            _ = term.recv() => "SIGTERM",
            _ = interrupt.recv() => "interrupted",
        };
        if !drains {
            std::process::exit(143);
        }
        tracing::info!("{signal}: draining");
        if let Some(grace) = grace {
            exit_before(grace);
        }
        cancel.cancel();
        interrupt.recv().await;
        tracing::warn!("interrupted again: exiting without draining");
        std::process::abort();
    });
    Ok(token)
}
