//! Tests the payment state machine, with a cancellation in every state.

use events::{CancelReason, OrderCancelled, OrderConfirmed, OrderCreated};

use super::*;

const ID: OrderId = OrderId(1);

fn created(total_minor: i64) -> Event {
    let (currency, payment_token) = ("EUR".to_owned(), "tok".to_owned());
    Event::OrderCreated(OrderCreated {
        order_id: ID,
        version: 1,
        customer: None,
        idempotency_key: None,
        lines: vec![],
        total_minor,
        currency,
        payment_token,
    })
}

fn confirmed() -> Event {
    let currency = "EUR".to_owned();
    Event::OrderConfirmed(OrderConfirmed { order_id: ID, version: 2, total_minor: 100, currency })
}

fn cancelled() -> Event {
    Event::OrderCancelled(OrderCancelled { order_id: ID, version: 2, reason: CancelReason::Requested })
}

fn new_payment() -> Payment {
    Payment::begin(&created(100)).unwrap().unwrap().0
}

fn done() -> Outcome {
    Outcome::Done(Uuid::nil())
}

fn refused() -> Outcome {
    Outcome::Refused("no".to_owned())
}

fn effects(next: Next) -> (Option<&'static str>, Option<Operation>) {
    (next.event.map(|event| event.event_type()), next.call)
}

/// Both the order confirmation and the provider's response to the capture arrive twice.
#[test]
fn payment_is_captured_once_despite_duplicate_messages() {
    let mut payment = new_payment();
    assert_eq!(effects(payment.settle(&done()).unwrap()), (Some("payment.authorized"), None));
    assert_eq!(effects(payment.apply(&confirmed()).unwrap()), (None, Some(Operation::Capture)));
    assert_eq!(effects(payment.apply(&confirmed()).unwrap()), (None, None), "a repeat stores no second call");
    assert_eq!(effects(payment.settle(&done()).unwrap()), (Some("payment.captured"), None));
    assert_eq!(effects(payment.settle(&done()).unwrap()), (None, None), "a repeat emits no second event");
    assert_eq!(payment.status, Status::Captured);
}

#[test]
fn cancellation_voids_an_authorized_payment_and_refunds_a_captured_one() {
    // The order is cancelled after the payment is authorized.
    let mut payment = new_payment();
    payment.settle(&done()).unwrap();
    assert_eq!(effects(payment.apply(&cancelled()).unwrap()), (None, Some(Operation::Void)));
    assert_eq!(effects(payment.settle(&done()).unwrap()), (Some("payment.voided"), None));

    // The order is cancelled while the authorization is in progress.
    let mut payment = new_payment();
    assert_eq!(effects(payment.apply(&cancelled()).unwrap()), (None, None));
    assert_eq!(
        effects(payment.settle(&done()).unwrap()),
        (Some("payment.authorized"), Some(Operation::Void))
    );
    assert_eq!(payment.status, Status::Voiding);
    let mut payment = new_payment();
    payment.apply(&cancelled()).unwrap();
    assert_eq!(effects(payment.settle(&refused()).unwrap()), (Some("payment.declined"), None));

    // The order is cancelled while the capture is in progress.
    let mut payment = new_payment();
    payment.settle(&done()).unwrap();
    payment.apply(&confirmed()).unwrap();
    payment.apply(&cancelled()).unwrap();
    assert_eq!(
        effects(payment.settle(&done()).unwrap()),
        (Some("payment.captured"), Some(Operation::Refund))
    );
    assert_eq!(effects(payment.settle(&done()).unwrap()), (Some("payment.refunded"), None));
    assert_eq!(
        effects(payment.apply(&cancelled()).unwrap()),
        (None, None),
        "a repeat causes no second refund"
    );

    // The provider refuses the capture, and the order is cancelled as a result.
    let mut payment = new_payment();
    payment.settle(&done()).unwrap();
    payment.apply(&confirmed()).unwrap();
    assert_eq!(effects(payment.settle(&refused()).unwrap()), (Some("payment.capture_failed"), None));
    assert_eq!(effects(payment.apply(&cancelled()).unwrap()), (None, Some(Operation::Void)));
}

#[test]
fn pending_authorization_call_can_be_dropped_only_if_the_order_is_cancelled() {
    let mut payment = new_payment();
    assert_eq!(payment.wasted(), None);
    payment.withdraw();
    assert_eq!(payment.status, Status::Authorizing);
    payment.apply(&cancelled()).unwrap();
    assert_eq!(payment.wasted(), Some(Operation::Authorize));
    payment.withdraw();
    assert_eq!((payment.status, payment.wasted()), (Status::Cancelled, None));
    assert_eq!(payment.settle(&done()).unwrap(), Next::default(), "no call is pending");
}

#[test]
fn payment_is_not_authorized_if_the_order_created_event_arrives_after_the_cancellation() {
    let (mut payment, next) = Payment::begin(&cancelled()).unwrap().unwrap();
    assert_eq!(next, Next::default());
    assert_eq!(payment.apply(&created(100)).unwrap(), Next::default());
    assert_eq!(payment.status, Status::Cancelled);
}

/// Covers an amount below one, a confirmation before the authorization, and a void that the provider refuses.
#[test]
fn payment_state_machine_rejects_invalid_inputs() {
    for amount in [0, -1, i64::MIN] {
        assert!(matches!(Payment::begin(&created(amount)), Err(Impossible::Amount(..))));
    }
    assert!(Payment::begin(&confirmed()).is_err());
    assert!(new_payment().apply(&confirmed()).is_err());
    let mut payment = new_payment();
    payment.settle(&done()).unwrap();
    payment.apply(&cancelled()).unwrap();
    assert!(matches!(payment.settle(&refused()), Err(Impossible::NotUndone(..))));
}
