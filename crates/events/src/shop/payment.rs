//! The events that payment-service publishes.

use serde::{Deserialize, Serialize};

use super::OrderId;

/// The payload of `payment.authorized`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentAuthorized {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
    /// The authorized amount, in minor units.
    pub amount_minor: i64,
    /// The ISO 4217 currency code.
    #[serde(deserialize_with = "super::currency")]
    pub currency: String,
}

/// The payload of `payment.declined`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentDeclined {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
    /// The reason that the payment provider gave.
    pub reason: String,
}

/// The payload of `payment.captured`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentCaptured {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
    /// The captured amount, in minor units.
    pub amount_minor: i64,
    /// The ISO 4217 currency code.
    #[serde(deserialize_with = "super::currency")]
    pub currency: String,
}

/// The payload of `payment.capture_failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentCaptureFailed {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
    /// The reason that the payment provider gave.
    pub reason: String,
}

/// The payload of `payment.voided`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentVoided {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
}

/// The payload of `payment.refunded`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentRefunded {
    /// The order that the payment belongs to.
    pub order_id: OrderId,
    /// The version of the payment after this event.
    pub version: i64,
    /// The refunded amount, in minor units.
    pub amount_minor: i64,
    /// The ISO 4217 currency code.
    #[serde(deserialize_with = "super::currency")]
    pub currency: String,
}
