//! Logs when an outbox starts or stops being published, and then a count once a minute. All its workers share this log.

use std::time::Instant;

use telemetry::Repeats;

pub(crate) struct StateLog {
    source: String,
    failures: Repeats,
    rows: Repeats,
}

impl StateLog {
    pub(crate) fn new(source: &str) -> Self {
        Self { source: source.to_owned(), failures: Repeats::default(), rows: Repeats::default() }
    }

    pub(crate) fn published(&self, rows: usize) {
        if rows > 0
            && let Some(rows) = self.rows.add("", rows, Instant::now())
        {
            tracing::info!(source = self.source, rows, "published rows");
        }
    }

    pub(crate) fn failed(&self, message: &str, error: &str, fix: Option<&str>) {
        if let Some(times) = self.failures.count(error) {
            tracing::warn!(source = self.source, error, fix, times, "{message}");
        }
    }

    /// Only a worker that has failed may call this. The success of an idle worker says nothing about Kafka.
    pub(crate) fn recovered(&self) {
        if self.failures.clear() {
            tracing::info!(source = self.source, "publishing again");
        }
    }
}
