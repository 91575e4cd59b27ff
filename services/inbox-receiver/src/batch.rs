//! Fills a request's body with a batch of events, up to its size limit.

use messaging::processing::start_span;
use telemetry::spans;

use crate::{
    event::{Event, envelope},
    protocol::batch::{encode, push},
    settings::Settings,
};

/// The room for the `traceparent` of a new trace.
const TRACE_BYTES: usize = 100;

/// It stays empty without `handler.batch`, and for an event without a valid id.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) body: Vec<u8>,
    pub(crate) spans: Vec<tracing::Span>,
}

impl Batch {
    /// Returns false if the batch is too full for `event`.
    pub(crate) fn add(&mut self, Event { record, .. }: &Event, settings: &'static Settings) -> bool {
        if settings.handler.batch == 0 {
            return true;
        }
        let is_first = self.body.is_empty();
        let Ok(mut envelope) = envelope(record, &settings.id_header) else { return is_first };
        let Ok(mut element) = encode(record, &envelope) else { return is_first };
        let bytes = self.body.len() + element.len() + TRACE_BYTES;
        if !is_first && bytes >= settings.handler.batch_bytes.get() {
            return false;
        }

        // Only an event that is posted gets a span. The span replaces the event's trace context.
        if spans::enabled() {
            self.spans.push(start_span(&settings.consumer, &mut envelope, &record.place()));
            element = encode(record, &envelope).unwrap_or(element);
        }

        push(&mut self.body, &element);
        true
    }
}
