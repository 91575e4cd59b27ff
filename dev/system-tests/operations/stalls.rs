//! Tests that stall an outbox, a consumer or the payment provider, and check whether orders time out. These tests
//! shorten the timeouts, and `make test-faults` runs similar tests with the default timeouts.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, Shop};

const TIMEOUT: (&str, &str) = ("BREW__ORDERS__ANSWER_TIMEOUT_MS", "6000");
const STALL_S: u64 = 9;

#[tokio::test]
async fn orders_do_not_time_out_while_an_outbox_is_paused_or_a_consumer_is_stopped() {
    let mut shop = Shop::open().await;
    shop.start(ORDERS, &[TIMEOUT]).await;
    for service in [ORDERS, PAYMENTS] {
        shop.brew(&format!("outbox pause --of {service} --why test")).await;
        shop.mix(5, STALL_S).await;
        shop.brew(&format!("outbox resume --of {service}")).await;
        shop.await_final_orders().await;
    }
    shop.stop(INVENTORY).await;
    shop.mix(5, STALL_S).await;
    shop.start(INVENTORY, &[]).await;
    shop.assert_none_timed_out().await;
}

/// The test uses exactly-once delivery, which leaves Kafka transaction markers at the ends of the topics. order-service
/// postpones order timeouts while consumers lag. If it mistook the markers for unread records, it would postpone this
/// order's timeout.
#[tokio::test]
async fn an_order_times_out_if_the_provider_hangs() {
    let mut shop = Shop::open().await;
    let exactly_once = ["BREW__SOURCES__ORDERS__DELIVERY", "BREW__SOURCES__INVENTORY__DELIVERY"];
    shop.start(crate::shop::PUBLISHER, &exactly_once.map(|key| (key, "exactly-once"))).await;
    shop.start(ORDERS, &[TIMEOUT]).await;
    shop.signal(GATEWAY, Signal::SIGSTOP);
    shop.customers.place("latte", "tok_good").await;
    shop.await_count(ORDERS, "orders where cancel_reason = 'timed_out'", 1).await;
}

/// A stopped consumer postpones an order's timeout, but only up to `orders.max_wait_ms`.
#[tokio::test]
async fn order_times_out_after_its_maximum_wait_even_if_payment_service_is_still_stopped() {
    let mut shop = Shop::open().await;
    shop.start(ORDERS, &[("BREW__ORDERS__ANSWER_TIMEOUT_MS", "2000"), ("BREW__ORDERS__MAX_WAIT_MS", "5000")])
        .await;
    shop.stop(PAYMENTS).await;
    shop.customers.place("latte", "tok_good").await;
    let capped = "orders join order_history on order_id = id
                  where cause = 'timed_out' and at >= created_at + interval '5 seconds'";
    shop.await_count(ORDERS, capped, 1).await;
}

#[tokio::test]
async fn refused_and_locked_orders_keep_no_other_order_from_timing_out() {
    let mut shop = Shop::open().await;
    let log = shop.start_with_log(ORDERS, &[("BREW__ORDERS__ANSWER_TIMEOUT_MS", "20000")]).await;
    shop.signal(GATEWAY, Signal::SIGSTOP);
    shop.customers.load(5, Duration::from_secs(1)).await;
    shop.await_count(ORDERS, "orders where stock = 'reserved'", 5).await;

    // The stall makes the sweeper extend all five deadlines.
    shop.stop(INVENTORY).await;
    shop.execute(ORDERS, "alter table orders add constraint refuse check (id <> 2) not valid").await;
    let holder = shop.database(ORDERS).client().await;
    holder.batch_execute("begin; select from orders where id = 4 for update").await.unwrap();
    shop.await_count(ORDERS, "orders where answer_due_at < now()", 5).await;
    shop.start(INVENTORY, &[]).await;

    shop.await_count(ORDERS, "orders where cancel_reason = 'timed_out'", 3).await;
    assert!(std::fs::read_to_string(log).unwrap().contains("order-2"));

    drop(holder);
    shop.execute(ORDERS, "alter table orders drop constraint refuse").await;
    let extended =
        "orders where cancel_reason = 'timed_out' and answer_due_at > created_at + interval '21 seconds'";
    shop.await_count(ORDERS, extended, 5).await;
}

#[tokio::test]
async fn refused_cancellation_keeps_no_other_order_from_timing_out() {
    let mut shop = Shop::open().await;
    shop.start(ORDERS, &[TIMEOUT]).await;
    shop.signal(GATEWAY, Signal::SIGSTOP);
    let refuse_at_commit = "
        create function refuse() returns trigger language plpgsql as $$ begin raise 'no milk'; end $$;
        create constraint trigger refuse after insert on order_history initially deferred
           for each row when (new.order_id = 1) execute function refuse()";
    shop.execute(ORDERS, refuse_at_commit).await;

    shop.customers.load(5, Duration::from_secs(1)).await;
    shop.await_count(ORDERS, "orders where cancel_reason = 'timed_out'", 4).await;

    shop.fix(ORDERS).await;
    shop.await_count(ORDERS, "orders where cancel_reason = 'timed_out'", 5).await;
}
