//! The code that order-service, inventory-service and payment-service share.
//!
//! A service's `main` runs a [`Program`]. Its `serve` command starts a [`Service`], adds the consumer, the gRPC server
//! and its own tasks, and waits for them to end.

mod compat;
mod consumer;
mod errors;
mod grpc;
#[doc(hidden)]
pub mod internal;
mod program;
pub mod recovery;
mod service;
mod sweep;

use std::collections::BTreeMap;

use brew_outbox::NewEvent;
use events::Event;

pub use consumer::{Apply, Subscription};
pub use grpc::serve_grpc;
pub use program::{Args, Program};
pub use service::Service;

/// Builds the outbox row for one of the shop's events. `trace` holds the W3C trace context of the request or earlier
/// event that caused `event`.
///
/// # Errors
/// Returns an error if the event cannot be serialized as JSON.
pub fn outbox_row(
    topic: &str,
    event: &Event,
    trace: BTreeMap<String, String>,
) -> Result<NewEvent, outbox::Error> {
    Ok(NewEvent {
        aggregate_id: event.order_id().to_string(),
        topic: topic.to_owned(),
        event_type: event.event_type().to_owned(),
        payload: serde_json::to_value(event)?,
        headers: trace,
    })
}
