//! `PlaceOrder` with many open orders. SQL stands in for the rest of the pipeline.

use testkit::until;
use tonic::Code;

use crate::shop::{Shop, order};

const FINISH: &str = "update orders set status = 'cancelled', cancel_reason = 'requested'";

#[tokio::test]
async fn a_stalled_shop_accepts_up_to_max_open() {
    let shop = Shop::open_with_all(|all| all.max_open = 3).await;
    let place = async || shop.place(order(&[("latte", 1)])).await;
    for _ in 0..3 {
        place().await.unwrap();
    }
    let status = place().await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    let hint = status.metadata().get("grpc-retry-pushback-ms").unwrap();
    assert!(hint.to_str().unwrap().parse::<u64>().unwrap() > 0);
    assert_eq!(shop.rows().await, (3, 3, 3));

    shop.database.client().await.batch_execute(FINISH).await.unwrap();
    until("room for an order", async || place().await.ok()).await;
}

#[tokio::test]
async fn a_backlog_sheds_load_only_while_orders_move() {
    let shop = Shop::open().await;
    let place = async || shop.place(order(&[("latte", 1)])).await;
    let client = shop.database.client().await;
    let backlog = "
        insert into orders (customer, status, total_minor, currency, version, idempotency_key, request_fingerprint)
        select 'ada', 'pending', 1, 'EUR', 1, n, '' from generate_series(1, 5000) n";
    client.batch_execute(backlog).await.unwrap();
    for _ in 0..150 {
        place().await.unwrap();
    }

    let finish_one = format!("{FINISH} where id = (select min(id) from orders where status = 'pending')");
    let status = until("a rejection", async || {
        client.batch_execute(&finish_one).await.unwrap();
        place().await.err()
    })
    .await;
    assert_eq!(status.code(), Code::ResourceExhausted);
    until("the stall is noticed", async || place().await.ok()).await;
}
