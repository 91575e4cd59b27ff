//! Forwards librdkafka's log lines and errors to `tracing`.

use std::sync::LazyLock;

use rdkafka::{ClientContext, config::RDKafkaLogLevel, consumer::ConsumerContext, error::KafkaError};
use telemetry::Repeats;

/// Fragments of the librdkafka warnings that are expected and therefore not logged. The first appears because Brew
/// needs the experimental `enable.gapless.guarantee`. The second appears because the `kafka.client` properties are
/// passed to both producers and consumers. A producer warns about the consumer properties that it ignores, and vice
/// versa. The third appears when a new client leaves its bootstrap connection, and repeats a request elsewhere.
const EXPECTED: [&str; 3] = [
    "enable.gapless.guarantee is experimental",
    "property and will be ignored by this",
    "/bootstrap: Local: Broker handle destroyed",
];

/// All clients share this. librdkafka suppresses repeats only within a client, and Brew replaces a failed client.
pub(crate) static CONNECTION_FAILURES: LazyLock<Repeats> = LazyLock::new(Repeats::default);

/// Logs one line from librdkafka at the matching level.
pub(crate) fn line(level: RDKafkaLogLevel, facility: &str, message: &str) {
    if EXPECTED.iter().any(|expected| message.contains(expected)) {
        return;
    }

    let mut times = None;
    if facility == "FAIL" {
        // The end of the line has the duration of the attempt.
        times = CONNECTION_FAILURES.count(message.split(" (after ").next().unwrap_or(message));
        if times.is_none() {
            return;
        }
    }

    match level {
        RDKafkaLogLevel::Emerg
        | RDKafkaLogLevel::Alert
        | RDKafkaLogLevel::Critical
        | RDKafkaLogLevel::Error => tracing::error!(target: "librdkafka", facility, times, "{message}"),
        RDKafkaLogLevel::Warning => tracing::warn!(target: "librdkafka", facility, times, "{message}"),
        RDKafkaLogLevel::Notice | RDKafkaLogLevel::Info => {
            tracing::info!(target: "librdkafka", facility, times, "{message}");
        }
        RDKafkaLogLevel::Debug => tracing::debug!(target: "librdkafka", facility, times, "{message}"),
    }
}

/// Logs an error that concerns the whole client, such as a lost connection. The debug level is enough, because
/// librdkafka also writes its own log line for the error, and each affected request returns an error to its caller.
pub(crate) fn error(error: &KafkaError, reason: &str) {
    tracing::debug!(target: "librdkafka", %error, "{reason}");
}

/// The context for clients that need only the logging callbacks.
pub(crate) struct LogContext;

impl ClientContext for LogContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        line(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self::error(&error, reason);
    }
}

impl ConsumerContext for LogContext {}
