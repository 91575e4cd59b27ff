//! SIGTERM and SIGINT become one token, passed in to every loop.

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// A token that is cancelled at the first SIGTERM or SIGINT. A process that `drains` does so then, and a second SIGINT
/// ends it at once, as a person at a terminal expects. One that has nothing to drain ends at the first, with 143 as if
/// by SIGTERM; whatever it has begun in a database is rolled back there.
///
/// # Errors
/// When the signal handlers cannot be installed.
#[expect(clippy::disallowed_methods, reason = "where there is nothing to drain")]
pub fn shutdown_token(drains: bool) -> std::io::Result<CancellationToken> {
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
        cancel.cancel();
        interrupt.recv().await;
        tracing::warn!("interrupted again: exiting without draining");
        std::process::abort();
    });
    Ok(token)
}
