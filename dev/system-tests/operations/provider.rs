//! The payment provider disagrees with payment-service about a payment, or a stored call cannot be sent.

use std::time::Duration;

use serde_json::json;

use crate::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, Shop};

/// Places an order whose payment stays authorized, and then changes that authorization behind the shop's back.
async fn authorize_and_then(shop: &mut Shop, operation: &str) {
    shop.stop(INVENTORY).await;
    shop.customers.place("latte", "tok_good").await;
    shop.await_count(PAYMENTS, "payments where status = 'authorized'", 1).await;
    change_authorization(shop, operation).await;
}

async fn change_authorization(shop: &Shop, operation: &str) {
    let ledger = shop.database(GATEWAY).client().await;
    let id: String = ledger.query_one("select id::text from authorizations", &[]).await.unwrap().get(0);
    let body =
        json!({"reference": "order-1", "amount_minor": 420, "currency": "EUR", "authorization_id": id});

    let url = format!("http://{}/v1/{operation}", shop.addresses[GATEWAY]);
    let request = reqwest::Client::new().post(url).header("Idempotency-Key", operation).json(&body);
    request.send().await.unwrap().error_for_status().unwrap();
}

#[tokio::test]
async fn order_is_cancelled_if_the_provider_has_released_its_hold() {
    let mut shop = Shop::open().await;
    authorize_and_then(&mut shop, "void").await;
    shop.start(INVENTORY, &[]).await;

    shop.await_count(ORDERS, "orders where cancel_reason = 'capture_failed'", 1).await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn void_of_a_captured_payment_is_reported_until_an_operator_has_refunded_it() {
    let mut shop = Shop::open().await;
    authorize_and_then(&mut shop, "capture").await;
    shop.brew("order cancel order-1").await;
    shop.start(INVENTORY, &[]).await;
    shop.await_count(PAYMENTS, "gateway_calls where state = 'stuck'", 1).await;

    let status = String::from_utf8(shop.try_brew("status").await.stdout).unwrap();
    assert!(status.contains("order-1: its void is set aside") && status.contains("captured"), "{status}");
    assert!(shop.brew("outbox find order-1").await.contains("order.cancelled"));

    change_authorization(&shop, "refund").await;
    let retry = "
        update gateway_calls set state = 'pending', due_at = now(), idempotency_key = idempotency_key || '-again'
         where state = 'stuck'";
    shop.execute(PAYMENTS, retry).await;
    shop.await_count(PAYMENTS, "payments where status = 'voided'", 1).await;
}

#[tokio::test]
async fn call_that_cannot_be_leased_holds_up_no_other_call() {
    let shop = Shop::open().await;
    let refuse =
        "alter table gateway_calls add constraint refuse check (order_id <> 'order-1' or attempts = 0)";
    shop.execute(PAYMENTS, refuse).await;

    shop.customers.load(10, Duration::from_secs(1)).await;
    shop.await_count(ORDERS, "orders where status = 'completed'", 9).await;

    shop.execute(PAYMENTS, "alter table gateway_calls drop constraint refuse").await;
    shop.assert_all_complete(10).await;
}
