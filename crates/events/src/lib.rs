//! The types and names shared by event writers and event consumers. This crate uses neither Postgres nor Kafka.
//!
//! - Every event has an [`Envelope`], which travels in the record [headers](header). The envelope does not depend on
//!   Brew's example application, a coffee shop.
//! - [`shop`] has the coffee shop's typed payloads, ids and topics. They are also exported from the crate root.

mod envelope;
mod raw_record;
pub mod shop;

pub use envelope::{DecodeError, Envelope, EventId, OutboxId, Place, PlaceError, header};
pub use shop::{
    CancelReason, Event, IdError, OrderCancelled, OrderCompleted, OrderConfirmed, OrderCreated, OrderId,
    OrderLine, PaymentAuthorized, PaymentCaptureFailed, PaymentCaptured, PaymentDeclined, PaymentRefunded,
    PaymentVoided, RejectedLine, ReservedLine, Sku, StockCommitted, StockRejected, StockReleased,
    StockReserved,
};

/// The names of the [shop's topics](crate::shop::topic) and of Brew's own topics. Brew's own topics hold dead letters,
/// or record which outbox rows have been sent in exactly-once delivery.
pub mod topic {
    pub use crate::envelope::topic::{PROGRESS_PARTITIONS, dead_letter, is_name, progress};
    pub use crate::shop::topic::{ALL, INVENTORY, ORDERS, PAYMENTS};
}

/// Items that only Brew's own crates use. They can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::raw_record::RawRecord;
}
