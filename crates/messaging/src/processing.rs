//! What a try to apply a batch tells: a span for each event, in the event's trace, and a measurement.

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use events::{Envelope, Place};
use opentelemetry::{
    KeyValue,
    metrics::{Counter, Histogram},
};
use telemetry::{catalogue, context, metrics, spans};
use tracing::{Instrument, Span};

use crate::{ApplyError, Delivery};

static EVENTS: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_EVENTS));
static RETRIES: LazyLock<Counter<u64>> = LazyLock::new(|| metrics::counter(&catalogue::CONSUMER_RETRIES));
static BATCHES: LazyLock<Histogram<f64>> = LazyLock::new(|| metrics::seconds(&catalogue::CONSUMER_BATCH));

/// A batch that takes longer will never end: the database is gone without a word, and nothing tells the driver, whose
/// sockets have no keepalive. Well below the five minutes after which the group gives the partitions to others.
pub(crate) const LONGEST: Duration = Duration::from_secs(60);

/// One try to apply a batch.
pub struct Processing {
    group: &'static str,
    began: Instant,
    spans: Vec<Span>,
}

impl Processing {
    /// Begins a span for each event of `batch`, if spans are sent anywhere; the events' trace context is then
    /// that span's, so that what follows from an event is its child.
    #[must_use]
    pub fn begin(group: &'static str, batch: &mut [Arc<Delivery>]) -> Self {
        Self::of(group, batch.iter_mut().map(Arc::make_mut).map(|one| (&mut one.envelope, &one.place)))
    }

    /// Like [`Self::begin`], for events of any type.
    #[must_use]
    pub fn of<'a>(group: &'static str, events: impl Iterator<Item = (&'a mut Envelope, &'a Place)>) -> Self {
        let spans = if spans::on() {
            events.map(|(envelope, place)| begin(group, envelope, place)).collect()
        } else {
            Vec::new()
        };
        Self { group, began: Instant::now(), spans }
    }

    /// Applies the batch by `apply`, whose statements are one each for the whole batch and belong to the first event's
    /// span. `is_new` says of what became of an event whether it took effect now, or nothing if it was held back.
    ///
    /// # Errors
    /// What `apply` fails with, and [`ApplyError::Unavailable`] when it does not end within a minute; nothing of the
    /// batch has any effect then, unless its commit was under way.
    pub async fn run<A, E: Into<ApplyError>>(
        self,
        apply: impl Future<Output = Result<Vec<A>, E>>,
        is_new: impl Fn(&A) -> Option<bool>,
    ) -> Result<Vec<A>, ApplyError> {
        let first = self.spans.first().cloned().unwrap_or_else(Span::none);
        let applied = match tokio::time::timeout(LONGEST, apply.instrument(first)).await {
            Ok(ended) => ended.map_err(Into::into),
            Err(_) => Err(ApplyError::Unavailable(format!("timed out after {} s", LONGEST.as_secs()))),
        };
        match &applied {
            Ok(applied) => self.applied(applied.iter().map(is_new)),
            Err(error) => self.failed(error),
        }
        applied
    }

    fn applied(self, new: impl IntoIterator<Item = Option<bool>>) {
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
        BATCHES.record(self.began.elapsed().as_secs_f64(), &[KeyValue::new("group", self.group)]);
    }

    fn failed(self, error: &ApplyError) {
        let reason = match error {
            ApplyError::Conflict(_) => "conflict",
            ApplyError::Unavailable(_) => "unavailable",
            ApplyError::Data(_) => "bad_data",
        };
        for span in &self.spans {
            spans::failed(span, reason);
        }
        tried_again(self.group, reason);
    }
}

/// Something of `group` is to be tried again, for `reason`.
pub(crate) fn tried_again(group: &str, reason: &'static str) {
    RETRIES.add(1, &[KeyValue::new("group", group.to_owned()), KeyValue::new("reason", reason)]);
}

fn begin(group: &str, envelope: &mut Envelope, place: &Place) -> Span {
    let event_id = envelope.event_id.0.to_string();
    let message = spans::Message {
        topic: &place.topic,
        partition: Some(place.partition),
        offset: Some(place.offset),
        key: &envelope.aggregate_id,
        event_id: &event_id,
    };
    let span = spans::process(group, message, &envelope.trace);
    envelope.trace = context::of(&span);
    span
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_database_that_never_answers_is_away() {
        let silent = std::future::pending::<Result<Vec<()>, ApplyError>>();
        let applied = Processing::begin("tester", &mut []).run(silent, |()| Some(true)).await;
        assert!(matches!(applied, Err(ApplyError::Unavailable(_))), "{applied:?}");
    }
}
