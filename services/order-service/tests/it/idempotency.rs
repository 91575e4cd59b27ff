//! Tests that `PlaceOrder` creates only one order per customer and idempotency key.

use proto::order::v1::PlaceOrderRequest;
use tonic::Code;

use crate::fixture::{Shop, order};

#[tokio::test]
async fn place_order_repeated_with_the_same_key_and_body_returns_the_same_order() {
    let shop = Shop::open().await;
    let request = order(&[("latte", 2)]);
    let first = shop.place(request.clone()).await.unwrap();
    let again = shop.place(request).await.unwrap();
    assert!(again.replayed && !first.replayed);
    assert_eq!(first.order, again.order);
    assert_eq!(shop.rows().await, (1, 1, 1));
}

#[tokio::test]
async fn place_order_refuses_an_idempotency_key_that_is_reused_with_a_different_body() {
    let shop = Shop::open().await;
    let request = order(&[("latte", 2)]);
    shop.place(request.clone()).await.unwrap();
    let others = [
        PlaceOrderRequest { payment_token: "another".to_owned(), ..request.clone() },
        PlaceOrderRequest { lines: order(&[("latte", 3)]).lines, ..request.clone() },
        PlaceOrderRequest { lines: order(&[("latte", 2), ("mocha", 1)]).lines, ..request.clone() },
    ];
    for other in others {
        let status = shop.place(other).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert!(status.message().starts_with("idempotency_key:"));
    }
    assert_eq!(shop.rows().await, (1, 1, 1));
}

#[tokio::test]
async fn concurrent_requests_with_the_same_idempotency_key_create_one_order() {
    let shop = Shop::open().await;
    let request = order(&[("latte", 1)]);
    let calls = (0..20).map(|_| shop.place(request.clone()));
    let placed: Vec<_> = futures::future::join_all(calls).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(placed.iter().filter(|placed| !placed.replayed).count(), 1);
    assert!(placed.iter().all(|one| one.order == placed[0].order));
    assert_eq!(shop.rows().await, (1, 1, 1));
}

#[tokio::test]
async fn customers_who_use_the_same_idempotency_key_each_get_their_own_order() {
    let shop = Shop::open().await;
    let request = order(&[("latte", 1)]);
    let customers = ["ada", "bob", "cy"].repeat(4);
    let calls = customers
        .iter()
        .map(|name| shop.place(PlaceOrderRequest { customer: (*name).to_owned(), ..request.clone() }));
    for (placed, name) in futures::future::join_all(calls).await.into_iter().zip(customers) {
        assert_eq!(placed.unwrap().order.unwrap().customer, name);
    }
    assert_eq!(shop.rows().await, (3, 3, 3));
}

#[tokio::test]
async fn place_order_retried_with_reordered_lines_returns_the_original_order() {
    let shop = Shop::open().await;
    let mut request = order(&[("mocha", 1), ("latte", 2)]);
    let first = shop.place(request.clone()).await.unwrap();
    request.lines.reverse();
    let again = shop.place(request).await.unwrap();
    assert_eq!((again.replayed, again.order), (true, first.order));
}
