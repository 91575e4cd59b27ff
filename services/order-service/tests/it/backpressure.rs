//! Tests how `PlaceOrder` behaves when many orders are open. The tests run without the pipeline (Kafka and the other
//! services). They simulate it by updating orders with SQL. No publisher runs, which is an outage while no
//! order is confirmed.

use std::time::Duration;

use testkit::{until, within};
use tonic::Code;

use crate::fixture::{Shop, order};

const FINISH: &str = "update orders set status = 'cancelled', cancel_reason = 'requested'";

#[tokio::test]
async fn new_orders_are_rejected_while_too_many_orders_are_open() {
    let shop = Shop::open_with(|settings| settings.orders.max_open = 3).await;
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
    until("an order to be accepted", async || place().await.ok()).await;
}

#[tokio::test]
async fn orders_that_are_placed_during_a_census_count_once() {
    const RUNNING: &str = "
        select count(*) from pg_stat_activity
         where datname = current_database() and pid <> pg_backend_pid()
           and state = 'active' and query like '%still_open%'";
    let shop = Shop::open_with(|settings| settings.orders.max_open = 3).await;
    let place = async || shop.place(order(&[("latte", 1)])).await;
    let client = shop.database.client().await;

    client.batch_execute("begin; lock pipeline_probe").await.unwrap();
    until("a census to wait", async || (shop.database.number(RUNNING).await == 1).then_some(())).await;
    place().await.unwrap();
    place().await.unwrap();

    client.batch_execute("commit").await.unwrap();
    until("the census to end", async || (shop.database.number(RUNNING).await == 0).then_some(())).await;
    place().await.unwrap();
    assert_eq!(place().await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn backlog_limit_ignores_old_orders_and_ends_with_an_outage() {
    let shop = Shop::open().await;
    let place = async || shop.place(order(&[("latte", 1)])).await;
    let client = shop.database.client().await;
    let stuck_orders = "
        insert into orders (customer, status, total_minor, currency, version, idempotency_key, request_fingerprint,
                            created_at)
        select 'ada', 'pending', 1, 'EUR', 1, n, '', now() - interval '10 minutes' from generate_series(1, 5000) n;
        update pipeline_probe set flowing_at = now()";
    let confirm_one = "
        update orders set status = 'confirmed' where id = (select min(id) from orders where status = 'pending');
        update pipeline_probe set answered_at = now()";

    client.batch_execute(stuck_orders).await.unwrap();
    for _ in 0..250 {
        client.batch_execute(confirm_one).await.unwrap();
        place().await.unwrap();
    }

    // No event has passed since those orders were placed, so they are queued.
    client
        .batch_execute("update pipeline_probe set flowing_at = now() - interval '10 minutes'")
        .await
        .unwrap();
    let status = until("a rejection", async || {
        client.batch_execute(confirm_one).await.unwrap();
        place().await.err()
    })
    .await;
    assert_eq!(status.code(), Code::ResourceExhausted);

    let two_in_a_row = async || place().await.and(place().await).ok();
    within(Duration::from_secs(30), "the outage to be reported", two_in_a_row).await;
}

#[tokio::test]
async fn queued_place_order_calls_share_a_transaction_and_each_gets_its_own_result() {
    let shop = Shop::open_with(|settings| settings.database.max_connections = 3).await;
    let distinct: Vec<_> = (1..=40).map(|quantity| order(&[("mocha", 1), ("latte", quantity)])).collect();
    let mut other_customer = distinct[21].clone();
    other_customer.customer = "grace".to_owned();
    let special = [distinct[20].clone(), other_customer, order(&[("tea", 1)])];
    let requests = [&distinct[..], &special].concat();
    let mut results =
        futures::future::join_all(requests.iter().map(|request| shop.place(request.clone()))).await;

    assert_eq!(results.pop().unwrap().unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(results.iter().filter(|placed| placed.as_ref().unwrap().replayed).count(), 1);
    for (request, placed) in requests.into_iter().zip(results) {
        let placed = placed.unwrap().order.unwrap();
        assert_eq!(
            (&placed.customer, placed.lines[1].quantity),
            (&request.customer, request.lines[1].quantity)
        );
        assert_eq!(shop.place(request).await.unwrap().order, Some(placed), "the stored order");
    }
    assert_eq!(shop.rows().await, (41, 82, 41));
    assert!(shop.database.number("select count(distinct xmin::text) from orders").await < 41);
}
