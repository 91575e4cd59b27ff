//! Uses `LISTEN` to receive wake-up notifications from other processes. Reconnects if the connection is lost.

use std::{convert::Infallible, time::Duration};

use outbox::{SessionOptions, Wake};
use telemetry::Repeats;

/// The wait before reconnecting. Polling still finds new rows in the meantime.
const RECONNECT_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn listen(source: &str, options: SessionOptions, wake: &Wake) -> Infallible {
    let errors = Repeats::default();
    loop {
        if let Err(error) = outbox::wake::listen(&options, wake).await {
            let error = telemetry::chain(&error);
            if let Some(times) = errors.count(&error) {
                tracing::warn!(source, error, times, "failed to listen for wake-up notifications; retrying");
            }
        }
        tokio::time::sleep(RECONNECT_WAIT).await;
    }
}
