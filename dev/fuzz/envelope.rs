//! Fuzzes event decoding. A decoded event must have the same event type and aggregate id as its headers. The input has
//! one line for each header, followed by the payload.
#![no_main]

use events::{Envelope, header::*};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let names = [OUTBOX_ID, AGGREGATE_ID, OUTBOX_SOURCE, EVENT_ID, EVENT_TYPE, TRACEPARENT];
    let mut lines = data.splitn(names.len() + 1, |byte| *byte == b'\n');
    if let Ok(envelope) = Envelope::from_headers(names.into_iter().zip(&mut lines))
        && let Ok(event) = envelope.decode(lines.next().unwrap_or_default())
    {
        assert_eq!(event.event_type(), envelope.event_type);
        assert_eq!(event.order_id().to_string(), envelope.aggregate_id);
    }
});
