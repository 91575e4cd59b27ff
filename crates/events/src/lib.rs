//! The types and names shared by event writers and event consumers. This crate uses neither Postgres nor Kafka.
//!
//! - Every event has an [`Envelope`], which travels in the record [headers](header).
//! - The feature `shop` adds the typed payloads, ids and topics of Brew's example application, a coffee shop.

mod envelope;
#[cfg(feature = "shop")]
mod shop;

pub use envelope::{DecodeError, Envelope, EventId, OutboxId, Place, PlaceError, header};
#[cfg(feature = "shop")]
pub use shop::{
    CancelReason, Event, IdError, OrderCancelled, OrderCompleted, OrderConfirmed, OrderCreated, OrderId,
    OrderLine, PaymentAuthorized, PaymentCaptureFailed, PaymentCaptured, PaymentDeclined, PaymentRefunded,
    PaymentVoided, RejectedLine, ReservedLine, Sku, StockCommitted, StockRejected, StockReleased,
    StockReserved,
};

/// The names of the shop's topics and of Brew's own topics. Brew's own topics hold dead letters, or record which outbox
/// rows have been sent in exactly-once delivery.
pub mod topic {
    pub use crate::envelope::topic::{PROGRESS_PARTITIONS, dead_letter, is_name, progress};
    #[cfg(feature = "shop")]
    pub use crate::shop::topic::{ALL, INVENTORY, ORDERS, PAYMENTS};
}
