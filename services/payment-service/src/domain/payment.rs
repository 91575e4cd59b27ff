//! The state machine of a payment.
//!
//! A payment has at most one provider call in progress. If the order is cancelled during a call, the payment remembers
//! the cancellation. The call's effect is undone after the provider has responded.

use events::{
    Event, OrderId, PaymentAuthorized, PaymentCaptureFailed, PaymentCaptured, PaymentDeclined,
    PaymentRefunded, PaymentVoided,
};
use uuid::Uuid;

/// The status of a payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// An authorization call is pending.
    Authorizing,
    /// The provider has authorized the amount.
    Authorized,
    /// The provider has declined the authorization.
    Declined,
    /// A capture call is pending.
    Capturing,
    /// The amount is captured.
    Captured,
    /// The provider has declined the capture.
    CaptureFailed,
    /// A void call is pending.
    Voiding,
    /// The authorization is voided.
    Voided,
    /// A refund call is pending.
    Refunding,
    /// The captured amount is refunded.
    Refunded,
    /// The order was cancelled before any provider call was sent.
    Cancelled,
}

impl Status {
    const ALL: [Self; 11] = [
        Self::Authorizing,
        Self::Authorized,
        Self::Declined,
        Self::Capturing,
        Self::Captured,
        Self::CaptureFailed,
        Self::Voiding,
        Self::Voided,
        Self::Refunding,
        Self::Refunded,
        Self::Cancelled,
    ];

    /// Returns the value for the column `payments.status`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Authorizing => "authorizing",
            Self::Authorized => "authorized",
            Self::Declined => "declined",
            Self::Capturing => "capturing",
            Self::Captured => "captured",
            Self::CaptureFailed => "capture_failed",
            Self::Voiding => "voiding",
            Self::Voided => "voided",
            Self::Refunding => "refunding",
            Self::Refunded => "refunded",
            Self::Cancelled => "cancelled",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.as_str() == text)
    }
}

/// An operation of the payment provider's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Places a hold on the amount.
    Authorize,
    /// Collects the authorized amount.
    Capture,
    /// Releases an authorization.
    Void,
    /// Returns a captured amount to the customer.
    Refund,
}

impl Operation {
    /// Returns the operation's name in the database and in the provider's API.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Authorize => "authorize",
            Self::Capture => "capture",
            Self::Void => "void",
            Self::Refund => "refund",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::Authorize, Self::Capture, Self::Void, Self::Refund]
            .into_iter()
            .find(|operation| operation.as_str() == text)
    }
}

/// The provider's definite response to a call, which shows that the operation either succeeded or was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded. The value is the authorization id.
    Done(Uuid),
    /// The provider refused the operation permanently. The value is its reason.
    Refused(String),
}

/// The effects of a payment's state transition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Next {
    /// The provider call to store in table `gateway_calls`. A background task sends it later.
    pub(crate) call: Option<Operation>,
    /// The event to append to the outbox.
    pub(crate) event: Option<Event>,
}

/// An event or a provider response that is invalid for the payment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Impossible {
    /// An order was confirmed although its payment was never authorized.
    #[error("{0} is confirmed, but its payment is {found}", found = .1.as_str())]
    NotAuthorized(OrderId, Status),
    /// An order's total is zero or negative.
    #[error("{0} has the invalid amount {1}")]
    Amount(OrderId, i64),
    /// The provider refused a void or a refund.
    #[error("the provider refused to reverse the payment for {0}: {1}")]
    NotUndone(OrderId, String),
}

/// One order's payment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payment {
    /// The order's id.
    pub order_id: OrderId,
    /// The amount in minor units, such as cents.
    pub amount_minor: i64,
    /// The ISO 4217 currency code.
    pub currency: String,
    /// The provider's token for the payment method.
    pub token: String,
    /// The payment's status.
    pub status: Status,
    /// True if the order was cancelled while a provider call was in progress.
    pub cancel_requested: bool,
    /// The provider's id for the authorization.
    pub authorization_id: Option<Uuid>,
    /// The version, which increases by one with each change of status.
    pub version: i64,
}

impl Payment {
    /// Creates the payment for an order that has none yet. `order.created` creates a payment that needs an
    /// authorization. `order.cancelled` creates a cancelled payment, which is never authorized. Fails for
    /// `order.confirmed`, and for a total that is not positive. All other events result in `None`.
    pub(crate) fn begin(event: &Event) -> Result<Option<(Self, Next)>, Impossible> {
        let payment = |order_id, amount_minor, currency: &str, token: &str, status| Self {
            order_id,
            amount_minor,
            currency: currency.to_owned(),
            token: token.to_owned(),
            status,
            cancel_requested: false,
            authorization_id: None,
            version: 1,
        };
        match event {
            Event::OrderCreated(order) if order.total_minor <= 0 => {
                Err(Impossible::Amount(order.order_id, order.total_minor))
            }
            Event::OrderCreated(order) => {
                let (amount, currency, token) = (order.total_minor, &order.currency, &order.payment_token);
                let next = Next { call: Some(Operation::Authorize), event: None };
                Ok(Some((payment(order.order_id, amount, currency, token, Status::Authorizing), next)))
            }
            Event::OrderCancelled(order) => {
                Ok(Some((payment(order.order_id, 0, "", "", Status::Cancelled), Next::default())))
            }
            Event::OrderConfirmed(order) => Err(Impossible::NotAuthorized(order.order_id, Status::Cancelled)),
            _ => Ok(None),
        }
    }

    /// Applies an order event. Fails if it confirms an order whose payment is not authorized.
    pub(crate) fn apply(&mut self, event: &Event) -> Result<Next, Impossible> {
        match event {
            Event::OrderConfirmed(_) => match self.status {
                Status::Authorized => Ok(self.call(Status::Capturing, Operation::Capture)),
                Status::Authorizing | Status::Declined => {
                    Err(Impossible::NotAuthorized(self.order_id, self.status))
                }
                Status::Capturing
                | Status::Captured
                | Status::CaptureFailed
                | Status::Voiding
                | Status::Voided
                | Status::Refunding
                | Status::Refunded
                | Status::Cancelled => Ok(Next::default()),
            },
            Event::OrderCancelled(_) => Ok(self.cancel()),
            // A repeated `order.created` and all other events leave the payment unchanged.
            _ => Ok(Next::default()),
        }
    }

    /// Recovers a change that was lost in a database restore. `event` is the payment event that this service published
    /// for the change. Returns `None` if `stored` already reflects the event. Otherwise returns the updated payment. If
    /// the order was cancelled meanwhile, also returns the void or refund to request.
    pub(crate) fn adopt(stored: Option<Self>, event: &Event) -> Option<(Self, Option<Operation>)> {
        let (status, version, amount) = match event {
            Event::PaymentAuthorized(e) => {
                (Status::Authorized, e.version, Some((e.amount_minor, &e.currency)))
            }
            Event::PaymentDeclined(e) => (Status::Declined, e.version, None),
            Event::PaymentCaptured(e) => (Status::Captured, e.version, Some((e.amount_minor, &e.currency))),
            Event::PaymentCaptureFailed(e) => (Status::CaptureFailed, e.version, None),
            Event::PaymentVoided(e) => (Status::Voided, e.version, None),
            Event::PaymentRefunded(e) => (Status::Refunded, e.version, Some((e.amount_minor, &e.currency))),
            _ => return None,
        };
        let mut payment = match stored {
            Some(stored) if stored.version >= version => return None,
            Some(stored) => Self { status, version, ..stored },
            None => Self {
                order_id: event.order_id(),
                amount_minor: amount.map_or(0, |(minor, _)| minor),
                currency: amount.map(|(_, currency)| currency.clone()).unwrap_or_default(),
                token: String::new(),
                status,
                cancel_requested: false,
                authorization_id: None,
                version,
            },
        };
        let call = payment.cancel_if_requested();
        Some((payment, call))
    }

    /// If the order was cancelled while a provider call was in progress, applies that cancellation now. Returns the
    /// void or refund to request, if any.
    fn cancel_if_requested(&mut self) -> Option<Operation> {
        if std::mem::take(&mut self.cancel_requested) { self.cancel().call } else { None }
    }

    fn cancel(&mut self) -> Next {
        match self.status {
            Status::Authorizing | Status::Capturing => {
                self.cancel_requested = true;
                Next::default()
            }
            Status::Authorized | Status::CaptureFailed => self.call(Status::Voiding, Operation::Void),
            Status::Captured => self.call(Status::Refunding, Operation::Refund),
            Status::Declined
            | Status::Voiding
            | Status::Voided
            | Status::Refunding
            | Status::Refunded
            | Status::Cancelled => Next::default(),
        }
    }

    /// Returns the pending provider operation if sending it would be pointless. The only pointless operation is the
    /// authorization of a cancelled order. That authorization would have to be voided at once.
    pub(crate) fn wasted(&self) -> Option<Operation> {
        (self.status == Status::Authorizing && self.cancel_requested).then_some(Operation::Authorize)
    }

    /// Marks the payment as cancelled. Use this after deleting its [unneeded authorization call](Self::wasted), which
    /// was never sent.
    pub(crate) fn withdraw(&mut self) {
        if self.wasted().is_some() {
            self.cancel_requested = false;
            self.transition_to(Status::Cancelled);
        }
    }

    /// Applies the provider's response to the pending call. If no call is pending, nothing changes.
    ///
    /// # Errors
    /// Returns [`Impossible::NotUndone`] if the provider refused a void or a refund. An operator must resolve that.
    pub(crate) fn settle(&mut self, outcome: &Outcome) -> Result<Next, Impossible> {
        let (order_id, amount_minor, currency) = (self.order_id, self.amount_minor, self.currency.clone());
        let event = match (self.status, outcome) {
            (Status::Authorizing, Outcome::Done(id)) => {
                self.authorization_id = Some(*id);
                let version = self.transition_to(Status::Authorized);
                Event::PaymentAuthorized(PaymentAuthorized { order_id, version, amount_minor, currency })
            }
            (Status::Authorizing, Outcome::Refused(reason)) => {
                let (version, reason) = (self.transition_to(Status::Declined), reason.clone());
                Event::PaymentDeclined(PaymentDeclined { order_id, version, reason })
            }
            (Status::Capturing, Outcome::Done(id)) => {
                // A payment that was rebuilt from Kafka has no authorization id yet, so take it from this response.
                self.authorization_id.get_or_insert(*id);
                let version = self.transition_to(Status::Captured);
                Event::PaymentCaptured(PaymentCaptured { order_id, version, amount_minor, currency })
            }
            (Status::Capturing, Outcome::Refused(reason)) => {
                let (version, reason) = (self.transition_to(Status::CaptureFailed), reason.clone());
                Event::PaymentCaptureFailed(PaymentCaptureFailed { order_id, version, reason })
            }
            (Status::Voiding, Outcome::Done(_)) => {
                let version = self.transition_to(Status::Voided);
                Event::PaymentVoided(PaymentVoided { order_id, version })
            }
            (Status::Refunding, Outcome::Done(_)) => {
                let version = self.transition_to(Status::Refunded);
                Event::PaymentRefunded(PaymentRefunded { order_id, version, amount_minor, currency })
            }
            (Status::Voiding | Status::Refunding, Outcome::Refused(reason)) => {
                return Err(Impossible::NotUndone(order_id, reason.clone()));
            }
            _ => return Ok(Next::default()),
        };
        let call = self.cancel_if_requested();
        Ok(Next { call, event: Some(event) })
    }

    fn call(&mut self, status: Status, operation: Operation) -> Next {
        self.transition_to(status);
        Next { call: Some(operation), event: None }
    }

    fn transition_to(&mut self, status: Status) -> i64 {
        self.status = status;
        self.version += 1;
        self.version
    }
}

#[cfg(test)]
mod tests;
