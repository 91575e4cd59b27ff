//! Stock and payment events, timeouts and cancellations, on a real Postgres and Kafka.

use std::time::Duration;

use events::{Event, OrderId, PaymentAuthorized, StockCommitted};
use order_service::app;
use proto::order::v1::{CancelOrderRequest, GetOrderRequest, OrderStatus};
use shop_service::Sweep;
use testkit::TestDatabase;
use tonic::Code;

use crate::{
    consumer_fixture::{CONSUMER, ConsumingShop, answer},
    fixture::{Shop, order},
};

const ID: OrderId = OrderId(1);

fn reserved() -> Event {
    answer(ID, "stock.reserved")
}

fn committed() -> Event {
    answer(ID, "stock.committed")
}

fn rejected() -> Event {
    answer(ID, "stock.rejected")
}

fn authorized(amount_minor: i64) -> Event {
    let currency = "EUR".to_owned();
    Event::PaymentAuthorized(PaymentAuthorized { order_id: ID, version: 1, amount_minor, currency })
}

fn captured() -> Event {
    answer(ID, "payment.captured")
}

fn declined() -> Event {
    answer(ID, "payment.declined")
}

async fn shop_with_one_order() -> ConsumingShop {
    let mut shop = ConsumingShop::open().await;
    shop.client.place_order(order(&[("latte", 1)])).await.unwrap();
    shop
}

async fn outbox_event_types(database: &TestDatabase) -> Vec<String> {
    let client = database.client().await;
    let rows = client.query("select event_type from outbox order by id", &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

async fn status(shop: &ConsumingShop) -> (OrderStatus, String) {
    let request = GetOrderRequest { order_id: ID.to_string() };
    let order = shop.client.clone().get_order(request).await.unwrap().into_inner().order.unwrap();
    (order.status(), order.cancel_reason)
}

#[tokio::test]
async fn history_of_a_successful_order_records_its_confirmation_and_completion() {
    let shop = shop_with_one_order().await;
    for (number, event) in [(1, authorized(420)), (2, reserved()), (3, committed()), (4, captured())] {
        shop.deliver(number, &event).await;
        shop.deliver(number, &event).await;
    }
    assert_eq!(shop.database.number("select count(*) from processed_outbox_ids").await, 4);
    assert_eq!(status(&shop).await.0, OrderStatus::Completed);
    assert_eq!(
        outbox_event_types(&shop.database).await,
        ["order.created", "order.confirmed", "order.completed"]
    );
    let edges = "select count(*) from order_history where (version, from_status, to_status, cause) in
                     ((4, 'pending', 'confirmed', 'stock.reserved'),
                      (7, 'confirmed', 'completed', 'payment.captured'))";
    assert_eq!(shop.database.number(edges).await, 2);
}

#[tokio::test]
async fn stock_or_payment_failure_cancels_the_order_and_records_the_reason() {
    for (bad, reason) in [(rejected(), "out_of_stock"), (declined(), "payment_declined")] {
        let shop = shop_with_one_order().await;
        shop.deliver(1, &bad).await;
        assert_eq!(status(&shop).await, (OrderStatus::Cancelled, reason.to_owned()));
        // An authorization that arrives after the cancellation is accepted, and appends no event.
        shop.deliver(2, &authorized(420)).await;
        assert_eq!(outbox_event_types(&shop.database).await, ["order.created", "order.cancelled"]);
    }
}

#[tokio::test]
async fn concurrent_expiry_tasks_cancel_each_overdue_order_exactly_once() {
    let shop = Shop::open_with(|settings| settings.orders.answer_timeout_ms = 600_000).await;
    for _ in 0..250 {
        shop.place(order(&[("latte", 1)])).await.unwrap();
    }
    let pool = shop.database.pool().await;
    let expire = async || app::expire_orders(&pool, &mut Sweep::default(), "orders", Duration::ZERO).await;
    assert!(expire().await.is_err(), "the restore check has not passed");
    shop.database.execute("insert into restore_check (incarnation) values (database_incarnation())").await;
    assert_eq!(expire().await.unwrap(), 0, "none is overdue yet");
    let client = shop.database.client().await;
    client.batch_execute("update orders set answer_due_at = now() - interval '1 second'").await.unwrap();
    let sweep = async || {
        let mut count = 0;
        loop {
            match expire().await.unwrap() {
                0 => return count,
                more => count += more,
            }
        }
    };
    let (one, two, three) = tokio::join!(sweep(), sweep(), sweep());
    // Expire the overdue orders once more, because a task stops early if other tasks have locked all remaining rows.
    assert_eq!(one + two + three + sweep().await, 250);
    let cancelled = "select count(*) from outbox where event_type = 'order.cancelled'";
    assert_eq!(shop.database.number(cancelled).await, 250);

    // Stock and payment events that arrive after the timeout leave the order cancelled.
    let shop = ConsumingShop::on(shop.database).await;
    shop.deliver(1, &reserved()).await;
    shop.deliver(2, &authorized(420)).await;
    assert_eq!(status(&shop).await, (OrderStatus::Cancelled, "timed_out".to_owned()));
}

#[tokio::test]
async fn order_reaches_exactly_one_final_status_when_cancellation_and_completion_race() {
    let answers = Vec::from_iter((1..).zip([reserved(), authorized(420), committed(), captured()]));
    // The cancellation races the answer at this position: the one that confirms the order, or the last.
    for (position, cancels_first) in [(1, true), (1, false), (3, true), (3, false)] {
        let shop = shop_with_one_order().await;
        for (number, event) in &answers[..position] {
            shop.deliver(*number, event).await;
        }
        let blocker = shop.database.client().await;
        blocker.batch_execute("begin; select from orders for update").await.unwrap();

        // Both transactions queue for the order's lock, and get it in that order.
        let cancel = async {
            shop.database.until_blocked(i64::from(!cancels_first)).await;
            shop.client.clone().cancel_order(CancelOrderRequest { order_id: ID.to_string() }).await
        };
        let complete = async {
            shop.database.until_blocked(i64::from(cancels_first)).await;
            shop.deliver(answers[position].0, &answers[position].1).await;
        };
        let release = async {
            shop.database.until_blocked(2).await;
            blocker.batch_execute("commit").await.unwrap();
        };
        let (cancelled, (), ()) = tokio::join!(cancel, complete, release);
        for (number, event) in &answers[position + 1..] {
            shop.deliver(*number, event).await;
        }

        let is_too_late = position == 3 && !cancels_first;
        assert_eq!(
            cancelled.err().map(|error| error.code()),
            is_too_late.then_some(Code::FailedPrecondition)
        );
        assert_eq!(
            status(&shop).await.0,
            if is_too_late { OrderStatus::Completed } else { OrderStatus::Cancelled }
        );
        let finals = "select count(*) from outbox where event_type in ('order.cancelled', 'order.completed')";
        assert_eq!(shop.database.number(finals).await, 1);
    }
}

/// Also checks that `CancelOrder` rejects a malformed or unknown order id.
#[tokio::test]
async fn repeated_cancellation_appends_no_second_event() {
    let mut shop = Shop::open().await;
    let cancel = |id: &str| CancelOrderRequest { order_id: id.to_owned() };
    assert_eq!(shop.client.cancel_order(cancel("42")).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(shop.client.cancel_order(cancel("order-9")).await.unwrap_err().code(), Code::NotFound);
    shop.place(order(&[("latte", 1)])).await.unwrap();
    for _ in 0..2 {
        let order = shop.client.cancel_order(cancel("order-1")).await.unwrap().into_inner().order.unwrap();
        assert_eq!((order.status(), order.cancel_reason.as_str()), (OrderStatus::Cancelled, "requested"));
    }
    assert_eq!(outbox_event_types(&shop.database).await, ["order.created", "order.cancelled"]);
}

/// One event has the wrong amount, and the other refers to an unknown order.
#[tokio::test]
async fn invalid_event_is_rejected_and_nothing_is_stored() {
    let shop = shop_with_one_order().await;
    let other = Event::StockCommitted(StockCommitted { order_id: OrderId(99), version: 1 });
    shop.send(&[(1, authorized(421)), (2, other)]).await;

    let reasons = testkit::dead_letter_reasons(&shop.topic, CONSUMER, 2).await.join("\n");
    assert!(
        reasons.contains("payment is for 421 EUR") && reasons.contains("no order `order-99`"),
        "{reasons}"
    );
    assert_eq!(shop.database.number("select count(*) from processed_outbox_ids").await, 0);
    assert_eq!(status(&shop).await.0, OrderStatus::Pending);
}

/// An invalid event goes to the dead-letter topic, with a header that says why it failed. The valid events before and
/// after it are applied.
#[tokio::test]
async fn invalid_events_are_dead_lettered_without_blocking_valid_ones() {
    let mut shop = ConsumingShop::open().await;
    shop.client.place_order(order(&[("latte", 1)])).await.unwrap();
    let unknown = answer(OrderId(99), "stock.committed");
    let good = |event_type| answer(ID, event_type);
    let (reserved, payment) = (good("stock.reserved"), good("payment.authorized"));
    let events =
        [reserved, authorized(1), unknown, payment, good("stock.committed"), good("payment.captured")];
    shop.send(&(1..).zip(events).collect::<Vec<_>>()).await;

    testkit::until("the order to be completed", async || {
        let completed = "select count(*) from orders where status = 'completed'";
        (shop.database.number(completed).await == 1).then_some(())
    })
    .await;
    let reasons = testkit::dead_letter_reasons(&shop.topic, CONSUMER, 2).await;
    assert!(reasons.iter().any(|reason| reason.contains("payment is for 1 EUR")), "{reasons:?}");
    assert!(reasons.iter().any(|reason| reason.contains("there is no order `order-99`")), "{reasons:?}");
    shop.close().await;
}

#[tokio::test]
async fn order_deadline_is_computed_from_the_database_clock() {
    let shop = Shop::open().await;
    shop.place(order(&[("latte", 1)])).await.unwrap();
    // `answer_due_at` is exactly 60 seconds after `created_at` only if both come from the database's clock.
    let exact = "select count(*) from orders where answer_due_at = created_at + interval '60 seconds'";
    assert_eq!(shop.database.number(exact).await, 1);
}
