//! The state machine of an order (`docs/shop/states.md`).
//!
//! An **answer** is an event from inventory-service or payment-service about the order. Late, repeated and reordered
//! answers are expected, and are not errors.

use events::{
    CancelReason, Event, OrderCancelled, OrderCompleted, OrderConfirmed, OrderId, PaymentAuthorized,
    PaymentCaptured, PaymentRefunded,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OrderStatus {
    /// The order is accepted and waits for its stock or payment result.
    Pending,
    /// The stock is reserved and the payment is authorized.
    Confirmed,
    /// The order will not be fulfilled. Its reservation and its payment are undone.
    Cancelled,
    /// The payment is captured and the stock is committed.
    Completed,
}

impl OrderStatus {
    /// Whether the status can no longer change. `Cancelled` is final even while the other services are still undoing
    /// the reservation and the payment.
    pub(crate) fn is_final(self) -> bool {
        match self {
            Self::Pending | Self::Confirmed => false,
            Self::Completed | Self::Cancelled => true,
        }
    }
}

/// The most advanced state that inventory-service has reported for the order. Later variants are more advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StockAnswer {
    /// No stock event has arrived yet.
    None,
    /// The stock is reserved for the order.
    Reserved,
    /// There is not enough stock.
    Rejected,
    /// The reserved stock is sold.
    Committed,
    /// The reserved stock is available again.
    Released,
}

/// The most advanced state that payment-service has reported for the order. Later variants are more advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PaymentAnswer {
    /// No payment event has arrived yet.
    None,
    /// The provider has authorized the amount.
    Authorized,
    /// The provider has declined the authorization.
    Declined,
    /// The amount is captured.
    Captured,
    /// The amount was authorized, but the provider declined the capture.
    CaptureFailed,
    /// The authorization is voided.
    Voided,
    /// The captured amount is refunded.
    Refunded,
}

/// An input to the order's state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input<'e> {
    /// An event from inventory-service or payment-service.
    Answer(&'e Event),
    /// The order's deadline has passed.
    TimedOut,
    /// The customer or an operator has requested a cancellation.
    CancelRequested,
}

/// The reason why the order's state machine refused an input. A refused input changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The payment's amount or currency differs from the order's.
    #[error(
        "the payment is for {found_minor} {found_currency}, but the total of {order_id} is {total_minor} \
         {currency}"
    )]
    Amount {
        /// The order's id.
        order_id: OrderId,
        /// The payment's amount, in minor units.
        found_minor: i64,
        /// The payment's currency.
        found_currency: String,
        /// The order's total, in minor units.
        total_minor: i64,
        /// The order's currency.
        currency: String,
    },
    /// The order is completed, so it cannot be cancelled.
    #[error("{0} is completed and cannot be cancelled")]
    Completed(OrderId),
}

/// One state transition, with the event to publish for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) from: OrderStatus,
    pub(crate) to: OrderStatus,
    /// The order's version after the transition.
    pub(crate) version: i64,
    pub(crate) event: Event,
}

/// The state of one order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Saga {
    pub(crate) order_id: OrderId,
    /// The order's total in minor units. The payment must have this amount.
    pub(crate) total_minor: i64,
    /// The ISO 4217 currency code.
    pub(crate) currency: String,
    pub(crate) status: OrderStatus,
    pub(crate) stock: StockAnswer,
    pub(crate) payment: PaymentAnswer,
    /// The reason for the cancellation. It is set if and only if the order is cancelled.
    pub(crate) cancel_reason: Option<CancelReason>,
    /// The version, which increases by one with each change.
    pub(crate) version: i64,
}

impl Saga {
    /// Applies `input` and returns the resulting transitions. The list is empty if the status stays the same.
    ///
    /// # Errors
    /// Returns [`Refused`] for a payment with the wrong amount, or for a request to cancel a completed order. The saga
    /// is then unchanged.
    pub(crate) fn apply(&mut self, input: Input<'_>) -> Result<Vec<Step>, Refused> {
        match input {
            Input::Answer(event) => {
                self.check_amount(event)?;
                let before = (self.stock, self.payment);
                self.note(event);
                if before != (self.stock, self.payment) {
                    self.version += 1;
                }
            }
            Input::TimedOut if self.status == OrderStatus::Pending => {
                return Ok(vec![self.cancel(CancelReason::TimedOut)]);
            }
            Input::TimedOut => {}
            Input::CancelRequested => match self.status {
                OrderStatus::Pending | OrderStatus::Confirmed => {
                    return Ok(vec![self.cancel(CancelReason::Requested)]);
                }
                OrderStatus::Cancelled => {}
                OrderStatus::Completed => return Err(Refused::Completed(self.order_id)),
            },
        }
        let mut steps = Vec::new();
        while let Some(step) = self.step() {
            steps.push(step);
        }
        Ok(steps)
    }

    /// How many of the order's events both services have answered: none, `order.created`, or `order.confirmed` too.
    pub(crate) fn rounds(&self) -> u8 {
        match (self.stock, self.payment) {
            (StockAnswer::None, _) | (_, PaymentAnswer::None) => 0,
            (StockAnswer::Committed, PaymentAnswer::Captured | PaymentAnswer::CaptureFailed) => 2,
            _ => 1,
        }
    }

    /// Recovers a transition that was lost in a database restore. `event` is the order event that this service
    /// published for the transition. Returns `None` if that transition is not possible from the order's current status.
    pub(crate) fn adopt(&mut self, event: &Event) -> Option<Step> {
        let (to, version, stock, payment) = match (self.status, event) {
            (OrderStatus::Pending, Event::OrderConfirmed(event)) => {
                (OrderStatus::Confirmed, event.version, StockAnswer::Reserved, PaymentAnswer::Authorized)
            }
            (OrderStatus::Confirmed, Event::OrderCompleted(event)) => {
                (OrderStatus::Completed, event.version, StockAnswer::Committed, PaymentAnswer::Captured)
            }
            (OrderStatus::Pending | OrderStatus::Confirmed, Event::OrderCancelled(event)) => {
                self.cancel_reason = Some(event.reason);
                (OrderStatus::Cancelled, event.version, StockAnswer::None, PaymentAnswer::None)
            }
            _ => return None,
        };
        self.stock = self.stock.max(stock);
        self.payment = self.payment.max(payment);
        self.version = self.version.max(version - 1);
        Some(self.go(to, |_| event.clone()))
    }

    /// Stores the stock or payment state from `event`, unless the order has already recorded a later stage. A repeated
    /// or late event therefore cannot move the state backwards.
    fn note(&mut self, event: &Event) {
        let (stock, payment) = match event {
            Event::StockReserved(_) => (StockAnswer::Reserved, PaymentAnswer::None),
            Event::StockRejected(_) => (StockAnswer::Rejected, PaymentAnswer::None),
            Event::StockCommitted(_) => (StockAnswer::Committed, PaymentAnswer::None),
            Event::StockReleased(_) => (StockAnswer::Released, PaymentAnswer::None),
            Event::PaymentAuthorized(_) => (StockAnswer::None, PaymentAnswer::Authorized),
            Event::PaymentDeclined(_) => (StockAnswer::None, PaymentAnswer::Declined),
            Event::PaymentCaptured(_) => (StockAnswer::None, PaymentAnswer::Captured),
            Event::PaymentCaptureFailed(_) => (StockAnswer::None, PaymentAnswer::CaptureFailed),
            Event::PaymentVoided(_) => (StockAnswer::None, PaymentAnswer::Voided),
            Event::PaymentRefunded(_) => (StockAnswer::None, PaymentAnswer::Refunded),
            Event::OrderCreated(_)
            | Event::OrderConfirmed(_)
            | Event::OrderCancelled(_)
            | Event::OrderCompleted(_) => (StockAnswer::None, PaymentAnswer::None),
        };
        self.stock = self.stock.max(stock);
        self.payment = self.payment.max(payment);
    }

    fn step(&mut self) -> Option<Step> {
        match self.status {
            OrderStatus::Pending => match (self.stock, self.payment) {
                (StockAnswer::Rejected, _) => Some(self.cancel(CancelReason::OutOfStock)),
                (_, PaymentAnswer::Declined) => Some(self.cancel(CancelReason::PaymentDeclined)),
                (
                    StockAnswer::Reserved | StockAnswer::Committed,
                    PaymentAnswer::Authorized | PaymentAnswer::Captured | PaymentAnswer::CaptureFailed,
                ) => Some(self.confirm()),
                _ => None,
            },
            OrderStatus::Confirmed => match (self.stock, self.payment) {
                (_, PaymentAnswer::CaptureFailed) => Some(self.cancel(CancelReason::CaptureFailed)),
                (StockAnswer::Committed, PaymentAnswer::Captured) => Some(self.complete()),
                _ => None,
            },
            OrderStatus::Cancelled | OrderStatus::Completed => None,
        }
    }

    fn confirm(&mut self) -> Step {
        let (order_id, total_minor, currency) = (self.order_id, self.total_minor, self.currency.clone());
        self.go(OrderStatus::Confirmed, |version| {
            Event::OrderConfirmed(OrderConfirmed { order_id, version, total_minor, currency })
        })
    }

    fn complete(&mut self) -> Step {
        let order_id = self.order_id;
        self.go(OrderStatus::Completed, |version| Event::OrderCompleted(OrderCompleted { order_id, version }))
    }

    fn cancel(&mut self, reason: CancelReason) -> Step {
        let order_id = self.order_id;
        self.cancel_reason = Some(reason);
        self.go(OrderStatus::Cancelled, |version| {
            Event::OrderCancelled(OrderCancelled { order_id, version, reason })
        })
    }

    fn go(&mut self, to: OrderStatus, event: impl FnOnce(i64) -> Event) -> Step {
        let from = self.status;
        self.status = to;
        self.version += 1;
        Step { from, to, version: self.version, event: event(self.version) }
    }

    fn check_amount(&self, event: &Event) -> Result<(), Refused> {
        let (found_minor, found_currency) = match event {
            Event::PaymentAuthorized(PaymentAuthorized { amount_minor, currency, .. })
            | Event::PaymentCaptured(PaymentCaptured { amount_minor, currency, .. })
            | Event::PaymentRefunded(PaymentRefunded { amount_minor, currency, .. }) => {
                (*amount_minor, currency)
            }
            _ => return Ok(()),
        };
        if found_minor == self.total_minor && *found_currency == self.currency {
            return Ok(());
        }
        Err(Refused::Amount {
            order_id: self.order_id,
            found_minor,
            found_currency: found_currency.clone(),
            total_minor: self.total_minor,
            currency: self.currency.clone(),
        })
    }
}

#[cfg(test)]
mod tests;
