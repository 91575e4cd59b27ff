//! Uses `LISTEN` to receive wake-up notifications from other processes. Reconnects if the connection is lost.

use std::time::Duration;

use outbox::{SessionOptions, Wake};
use tokio_util::sync::CancellationToken;

/// The wait before reconnecting. Polling still finds new rows in the meantime.
const RECONNECT_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn listen(source: String, options: SessionOptions, wake: Wake, shutdown: CancellationToken) {
    loop {
        let ended = tokio::select! {
            ended = outbox::listen(&options, &wake) => ended,
            () = shutdown.cancelled() => return,
        };
        if let Err(error) = ended {
            tracing::warn!(
                source,
                error = telemetry::chain(&error),
                "failed to listen for wake-up notifications; retrying"
            );
        }
        tokio::select! {
            () = tokio::time::sleep(RECONNECT_WAIT) => {}
            () = shutdown.cancelled() => return,
        }
    }
}
