//! The coffee shop's events, ids and topics.
//!
//! Amounts are in the currency's minor unit, such as cents. Only `order.created` names the customer.

mod ids;
mod order;
mod payment;
mod stock;
pub(crate) mod topic;

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::{DecodeError, Envelope};

pub use ids::{IdError, OrderId, Sku};
pub use order::{CancelReason, OrderCancelled, OrderCompleted, OrderConfirmed, OrderCreated, OrderLine};
pub use payment::{
    PaymentAuthorized, PaymentCaptureFailed, PaymentCaptured, PaymentDeclined, PaymentRefunded, PaymentVoided,
};
pub use stock::{RejectedLine, ReservedLine, StockCommitted, StockRejected, StockReleased, StockReserved};

/// Any event of the shop. In JSON, the `type` field selects the variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Event {
    /// An order was accepted.
    #[serde(rename = "order.created")]
    OrderCreated(OrderCreated),
    /// The stock is reserved and the payment is authorized.
    #[serde(rename = "order.confirmed")]
    OrderConfirmed(OrderConfirmed),
    /// The order was cancelled. Its stock reservation and its payment must be undone.
    #[serde(rename = "order.cancelled")]
    OrderCancelled(OrderCancelled),
    /// The payment is captured and the stock is committed.
    #[serde(rename = "order.completed")]
    OrderCompleted(OrderCompleted),
    /// Stock was reserved for every line of the order.
    #[serde(rename = "stock.reserved")]
    StockReserved(StockReserved),
    /// No stock was reserved, because at least one of the ordered products is not available in the requested quantity.
    #[serde(rename = "stock.rejected")]
    StockRejected(StockRejected),
    /// The reserved stock was permanently removed from the inventory.
    #[serde(rename = "stock.committed")]
    StockCommitted(StockCommitted),
    /// The reserved stock, if there was any, is available again.
    #[serde(rename = "stock.released")]
    StockReleased(StockReleased),
    /// The payment provider authorized the amount.
    #[serde(rename = "payment.authorized")]
    PaymentAuthorized(PaymentAuthorized),
    /// The payment provider declined the authorization.
    #[serde(rename = "payment.declined")]
    PaymentDeclined(PaymentDeclined),
    /// The authorized amount was captured.
    #[serde(rename = "payment.captured")]
    PaymentCaptured(PaymentCaptured),
    /// The capture of the authorized amount failed permanently.
    #[serde(rename = "payment.capture_failed")]
    PaymentCaptureFailed(PaymentCaptureFailed),
    /// The authorization was voided.
    #[serde(rename = "payment.voided")]
    PaymentVoided(PaymentVoided),
    /// The captured amount was refunded.
    #[serde(rename = "payment.refunded")]
    PaymentRefunded(PaymentRefunded),
}

/// The `event-type` header values of all variants of [`Event`].
const TYPES: [&str; 14] = [
    "order.created",
    "order.confirmed",
    "order.cancelled",
    "order.completed",
    "stock.reserved",
    "stock.rejected",
    "stock.committed",
    "stock.released",
    "payment.authorized",
    "payment.declined",
    "payment.captured",
    "payment.capture_failed",
    "payment.voided",
    "payment.refunded",
];

impl Event {
    /// The value of the `event-type` header, equal to the payload's `type`.
    #[must_use]
    pub fn event_type(&self) -> &'static str {
        match self {
            Self::OrderCreated(_) => "order.created",
            Self::OrderConfirmed(_) => "order.confirmed",
            Self::OrderCancelled(_) => "order.cancelled",
            Self::OrderCompleted(_) => "order.completed",
            Self::StockReserved(_) => "stock.reserved",
            Self::StockRejected(_) => "stock.rejected",
            Self::StockCommitted(_) => "stock.committed",
            Self::StockReleased(_) => "stock.released",
            Self::PaymentAuthorized(_) => "payment.authorized",
            Self::PaymentDeclined(_) => "payment.declined",
            Self::PaymentCaptured(_) => "payment.captured",
            Self::PaymentCaptureFailed(_) => "payment.capture_failed",
            Self::PaymentVoided(_) => "payment.voided",
            Self::PaymentRefunded(_) => "payment.refunded",
        }
    }

    /// Whether `event_type` is one of the shop's event types.
    #[must_use]
    pub fn knows(event_type: &str) -> bool {
        TYPES.contains(&event_type)
    }

    /// The order that the event describes, which is the event's aggregate.
    #[must_use]
    pub fn order_id(&self) -> OrderId {
        match self {
            Self::OrderCreated(event) => event.order_id,
            Self::OrderConfirmed(event) => event.order_id,
            Self::OrderCancelled(event) => event.order_id,
            Self::OrderCompleted(event) => event.order_id,
            Self::StockReserved(event) => event.order_id,
            Self::StockRejected(event) => event.order_id,
            Self::StockCommitted(event) => event.order_id,
            Self::StockReleased(event) => event.order_id,
            Self::PaymentAuthorized(event) => event.order_id,
            Self::PaymentDeclined(event) => event.order_id,
            Self::PaymentCaptured(event) => event.order_id,
            Self::PaymentCaptureFailed(event) => event.order_id,
            Self::PaymentVoided(event) => event.order_id,
            Self::PaymentRefunded(event) => event.order_id,
        }
    }
}

impl Envelope {
    /// Decodes the payload of this envelope's record as one of the shop's events.
    ///
    /// # Errors
    /// Returns an error if the event type is unknown, if the payload does not match that type, or if the payload's
    /// order id differs from the envelope's aggregate id.
    pub fn decode(&self, payload: &[u8]) -> Result<Event, DecodeError> {
        let not_an_object = match payload.trim_ascii_start() {
            [b'"', b'{' | b'[', ..] => {
                Some("it is a string that contains JSON, so it was probably encoded twice")
            }
            [b'{', ..] => None,
            _ => Some("it is not a JSON object"),
        };
        if let Some(cause) = not_an_object {
            return Err(DecodeError::Payload(serde::de::Error::custom(cause)));
        }
        if !Event::knows(&self.event_type) {
            return Err(DecodeError::UnknownEventType(self.event_type.clone()));
        }
        let event: Event = serde_json::from_slice(payload)?;
        if event.event_type() != self.event_type {
            return Err(DecodeError::TypeMismatch {
                header: self.event_type.clone(),
                payload: event.event_type(),
            });
        }
        if event.order_id().to_string() != self.aggregate_id {
            return Err(DecodeError::AggregateMismatch);
        }
        Ok(event)
    }

    /// Like [`Self::decode`], but also requires that the record's key is the aggregate id.
    pub fn decode_record(&self, key: &[u8], payload: &[u8]) -> Result<Event, DecodeError> {
        if key != self.aggregate_id.as_bytes() {
            return Err(DecodeError::AggregateMismatch);
        }
        self.decode(payload)
    }
}

/// Deserializes a currency code, and rejects a code that is not in ISO 4217.
fn currency<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let code = String::deserialize(deserializer)?;
    match iso_currency::Currency::from_code(&code) {
        Some(_) => Ok(code),
        None => Err(D::Error::custom(format_args!("unknown currency `{code}`"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EventId, OutboxId};

    fn envelope_of(event_type: &str) -> Envelope {
        Envelope {
            outbox_id: OutboxId(12),
            source: "order-service".to_owned(),
            event_id: EventId(uuid::Uuid::nil()),
            event_type: event_type.to_owned(),
            aggregate_id: "order-7".to_owned(),
            trace: [].into(),
        }
    }

    #[test]
    fn payload_is_rejected_if_it_does_not_match_the_headers() {
        let envelope = envelope_of("stock.reserved");
        let good = br#"{"type":"stock.reserved","order_id":"order-7","version":1,"lines":[]}"#;
        assert!(envelope.decode(good).is_ok());
        let other = br#"{"type":"stock.reserved","order_id":"order-8","version":1,"lines":[]}"#;
        assert!(matches!(envelope.decode(other), Err(DecodeError::AggregateMismatch)));
        let mismatch = br#"{"type":"stock.rejected","order_id":"order-7","version":1,"short":[]}"#;
        assert!(matches!(envelope.decode(mismatch), Err(DecodeError::TypeMismatch { .. })));
        assert!(matches!(envelope.decode(b"{"), Err(DecodeError::Payload(_))));
        let unknown = envelope_of("stock.vanished");
        assert!(matches!(unknown.decode(good), Err(DecodeError::UnknownEventType(_))));
    }

    #[test]
    fn envelope_decoding_rejects_a_payload_nested_beyond_the_json_recursion_limit() {
        let payload = format!(r#"{{"type": "stock.reserved", "x": {}"#, "[".repeat(100_000));
        let error = envelope_of("stock.reserved").decode(payload.as_bytes()).unwrap_err();
        assert!(format!("{error:?}").contains("recursion limit"), "{error:?}");
    }

    #[test]
    fn serialized_type_field_equals_the_event_type_header_value() {
        let order_id = OrderId(7);
        let (version, amount_minor, currency) = (1, 100, "EUR".to_owned());
        let events = [
            Event::StockReserved(StockReserved { order_id, version, lines: vec![] }),
            Event::StockReleased(StockReleased { order_id, version, lines: vec![] }),
            Event::OrderCompleted(OrderCompleted { order_id, version }),
            Event::OrderCancelled(OrderCancelled {
                order_id,
                version,
                reason: CancelReason::PaymentDeclined,
            }),
            Event::PaymentRefunded(PaymentRefunded { order_id, version, amount_minor, currency }),
        ];
        for event in events {
            let json = serde_json::to_value(&event).unwrap();
            assert_eq!(json["type"], event.event_type());
            assert_eq!(json["order_id"], "order-7");
            assert!(Event::knows(event.event_type()));
            assert_eq!(serde_json::from_value::<Event>(json).unwrap(), event);
        }
        assert!(!Event::knows("order.vanished"));
    }

    /// The currency must be an ISO 4217 code. The amount must be an integer that fits in an `i64`.
    #[test]
    fn event_is_rejected_if_its_currency_or_amount_is_invalid() {
        let good = r#"{"type":"payment.captured","order_id":"order-7","version":1,"amount_minor":1,"currency":"EUR"}"#;
        assert!(serde_json::from_str::<Event>(good).is_ok());
        for code in ["", "eur", "EURO", "QQQ", "€"] {
            let bad = serde_json::from_str::<Event>(&good.replace("EUR", code)).unwrap_err();
            assert!(bad.to_string().contains(&format!("unknown currency `{code}`")), "{bad}");
        }
        for amount in ["9223372036854775808", "1e30", "1.5", "\"1\"", "null"] {
            let bad = good.replace("\"amount_minor\":1", &format!("\"amount_minor\":{amount}"));
            assert!(serde_json::from_str::<Event>(&bad).is_err(), "{amount}");
        }
    }

    /// Older versions of order-service publish `order.created` without a payment token, a customer or a key. Newer
    /// versions may add fields that this version does not know.
    #[test]
    fn events_from_other_service_versions_can_be_deserialized() {
        let old = r#"{"type":"order.created","order_id":"order-7","version":1,"lines":[],
                      "total_minor":1,"currency":"EUR"}"#;
        let Event::OrderCreated(event) = serde_json::from_str(old).unwrap() else {
            panic!("expected order.created");
        };
        assert_eq!(event.payment_token, "");
        assert_eq!((event.customer, event.idempotency_key), (None, None));
        let newer = old.replace("\"version\":1", "\"version\":1,\"loyalty\":true");
        assert!(serde_json::from_str::<Event>(&newer).is_ok(), "fields of a later version are ignored");
    }
}
