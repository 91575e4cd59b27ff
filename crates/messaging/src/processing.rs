//! Records metrics and spans while a batch is applied, and limits how long the batch may take. Each event gets a span
//! in the event's own trace.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use events::{Envelope, EventId, Place, header};
use opentelemetry::{
    KeyValue,
    metrics::{Counter, Gauge, Histogram},
    trace::TraceId,
};
use telemetry::{Reason, catalogue, context, metrics, spans};
use tracing::{Instrument, Span};

use crate::{
    Received,
    consumer::{ApplyError, ErrorKind},
};

static EVENTS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_EVENTS));
static RETRIES: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_RETRIES));
static GAPS: LazyLock<Gauge<f64>> = LazyLock::new(|| metrics::gauge(&catalogue::CONSUMER_GAPS));
static BATCHES: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::CONSUMER_BATCH));

/// The time limit for applying one batch. The database driver's sockets have no TCP keepalive, so without a limit the
/// driver would wait indefinitely for an unreachable server. The limit is well below `max.poll.interval.ms` (five
/// minutes), because a consumer that exceeds that interval loses its partitions.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// One attempt to apply a batch.
pub struct Processing {
    group: &'static str,
    started: Instant,
    spans: Vec<Span>,
    /// The trace of the first event that has one.
    trace_id: Option<String>,
}

impl Processing {
    /// Starts timing an attempt to apply `events`, and starts a span for each event if spans are exported. Each new
    /// span's trace context replaces the one in the event's envelope. Any work that the event causes is therefore
    /// traced as a child of the new span.
    #[must_use]
    pub fn of<'a>(group: &'static str, events: impl Iterator<Item = (&'a mut Envelope, &'a Place)>) -> Self {
        let mut spans = Vec::new();
        let mut first_trace = None;
        for (envelope, place) in events {
            if spans::enabled() {
                spans.push(start_span(group, envelope, place));
            }
            first_trace = first_trace.or_else(|| trace_id(envelope.trace.get(header::TRACEPARENT)?));
        }

        Self { group, started: Instant::now(), spans, trace_id: first_trace }
    }

    /// Awaits `apply` and records its outcome in the spans and metrics. The SQL statements of `apply` are traced under
    /// the first event's span, because each statement covers the whole batch and can have only one parent span.
    ///
    /// `is_new` maps an event's result to true if the event was applied, to false if it was a duplicate, and to `None`
    /// if an earlier dead letter blocks the event's aggregate.
    ///
    /// # Errors
    /// Returns the error of `apply`, or [`ErrorKind::Unavailable`] if `apply` takes more than a minute. The batch then
    /// has no effect, unless its commit was already in progress. The error gets the batch's trace id.
    pub async fn run<A, E: Into<ApplyError>>(
        self,
        apply: impl Future<Output = Result<Vec<A>, E>>,
        is_new: impl Fn(&A) -> Option<bool>,
    ) -> Result<Vec<A>, ApplyError> {
        let first = self.spans.first().cloned().unwrap_or_else(Span::none);
        let applied = match tokio::time::timeout(APPLY_TIMEOUT, apply.instrument(first)).await {
            Ok(result) => result.map_err(Into::into),
            Err(_) => Err(ApplyError::unavailable(Reason::plain(format!(
                "timed out after {} s",
                APPLY_TIMEOUT.as_secs()
            )))),
        };
        match &applied {
            Ok(applied) => self.record_success(applied.iter().map(is_new)),
            Err(error) => self.record_failure(error),
        }
        applied.map_err(|error| ApplyError { trace_id: self.trace_id, ..error })
    }

    fn record_success(&self, new: impl IntoIterator<Item = Option<bool>>) {
        let (mut inserted, mut skipped, mut held) = (0, 0, 0);
        for (position, new) in new.into_iter().enumerate() {
            match new {
                Some(true) => inserted += 1,
                Some(false) => skipped += 1,
                None => held += 1,
            }
            if let Some(span) = self.spans.get(position) {
                match new {
                    Some(new) => span.record("brew.message.duplicate", !new),
                    None => span.record("error.type", "waits_behind_dead_letter"),
                };
            }
        }
        for (outcome, count) in [("inserted", inserted), ("skipped", skipped), ("held", held)] {
            EVENTS.add(count, &[KeyValue::new("group", self.group), KeyValue::new("outcome", outcome)]);
        }
        BATCHES.record(self.started.elapsed().as_secs_f64(), &[KeyValue::new("group", self.group)]);
    }

    fn record_failure(&self, error: &ApplyError) {
        let reason = match error.kind {
            ErrorKind::Conflict => "conflict",
            ErrorKind::Unavailable | ErrorKind::Event { .. } => "unavailable",
            ErrorKind::Data => "bad_data",
        };
        for span in &self.spans {
            spans::failed(span, reason);
        }
        count_retry(self.group, reason);
    }
}

/// Returns the id of the trace that `record` belongs to, for a log line.
#[must_use]
pub fn trace_id_of(record: &Received) -> Option<String> {
    trace_id(record.header(header::TRACEPARENT)?)
}

/// Returns the id of the event in `record`, for a log line or a span. A value other than a UUID may be a user's data.
pub(crate) fn event_id_of(record: &Received) -> Option<String> {
    let names = [header::EVENT_ID, header::CLOUDEVENTS_ID, header::ID];
    names.into_iter().find_map(|name| record.header(name)?.parse().ok()).map(|id| EventId(id).to_string())
}

fn trace_id(traceparent: &str) -> Option<String> {
    TraceId::from_hex(traceparent.split('-').nth(1)?).ok().map(|id| id.to_string())
}

/// Increments the retry counter of `group`.
pub fn count_retry(group: &str, reason: &'static str) {
    RETRIES.add(1, &[KeyValue::new("group", group.to_owned()), KeyValue::new("reason", reason)]);
}

/// Exports the number of partitions in which `group` has a gap that no operator has accepted.
pub fn report_gaps(group: &str, partitions: usize) {
    GAPS.record(partitions as f64, &[KeyValue::new("group", group.to_owned())]);
}

/// Exports the number of keys whose next event `group` cannot apply.
pub fn report_stuck_keys(group: &str, reason: &'static str, keys: usize) {
    let labels = [KeyValue::new("group", group.to_owned()), KeyValue::new("reason", reason)];
    metrics::gauge(&catalogue::CONSUMER_STUCK).record(keys as f64, &labels);
}

/// Starts the span in which an event is processed, and makes it the parent in the envelope's trace context.
pub fn start_span(group: &str, envelope: &mut Envelope, place: &Place) -> Span {
    let event_id = envelope.event_id.0.to_string();
    let message = spans::Message {
        topic: &place.topic,
        partition: Some(place.partition),
        offset: Some(place.offset),
        key: &envelope.aggregate_id,
        event_id: &event_id,
    };
    let span = spans::process(group, message, &envelope.trace);
    spans::record_event_type(&span, &envelope.event_type);
    envelope.trace = context::of(&span);
    span
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn batch_that_never_finishes_times_out_with_an_unavailable_error() {
        let hanging = std::future::pending::<Result<Vec<()>, ApplyError>>();
        let applied = Processing::of("tester", std::iter::empty()).run(hanging, |()| Some(true)).await;
        assert_eq!(applied.unwrap_err().kind, ErrorKind::Unavailable);
    }
}
