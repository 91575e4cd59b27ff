//! The shop refuses orders while it is slow, and accepts them while a part of it is down.

use std::time::Duration;

use futures::future::try_join_all;
use testkit::until;

use crate::shop::{INVENTORY, ORDERS, Shop};

const SECOND: Duration = Duration::from_secs(1);
const COMMIT_EVERY_FIVE_SECONDS: &str = "
    create function delay() returns trigger language plpgsql
        as $$ begin perform pg_sleep_for('2.5 seconds'); return null; end $$;
    create trigger delay after insert or update on reservations execute function delay()";
const AGE_THE_QUEUE: &str = "
    update orders set created_at = created_at - interval '2 minutes';
    update pipeline_probe set flowing_at = flowing_at - interval '2 minutes'";

#[tokio::test]
async fn backlog_of_an_outage_is_limited_once_a_slow_consumer_works_on_it() {
    let mut shop = Shop::open().await;
    shop.customers.load(1, SECOND).await;
    shop.await_final_orders().await;

    shop.stop(INVENTORY).await;
    // The customers wait for their answers. At a fixed rate, a slow machine would exceed `grpc.max_calls`.
    let mut pace = tokio::time::interval(SECOND / 10);
    for _ in 0..180 {
        pace.tick().await;
        try_join_all([(); 10].map(|()| shop.customers.try_place("latte", "tok_good"))).await.unwrap();
    }

    shop.execute(INVENTORY, COMMIT_EVERY_FIVE_SECONDS).await;
    shop.start(INVENTORY, &[("BREW__CONSUMER__BATCH_MAX_RECORDS", "10")]).await;
    until("a refusal", async || shop.customers.try_place("latte", "tok_good").await.err()).await;
    // One order in five seconds is always accepted.
    assert!(shop.mix(2, 15).await["accepted"].as_u64() <= Some(4));
    shop.execute(ORDERS, AGE_THE_QUEUE).await;
    assert!(shop.mix(2, 15).await["accepted"].as_u64() <= Some(4));

    shop.stop(INVENTORY).await;
    shop.execute(INVENTORY, "drop function delay cascade").await;
    shop.start(INVENTORY, &[]).await;
    shop.assert_none_timed_out().await;
}
