//! A proxy loses its Postgres connections without closing its client connections. `make test-faults` has the same test
//! for each publish mode.

use std::time::{Duration, Instant};

use testkit::{Proxy, http_get, until, within};

use crate::{
    console::Console,
    receiver::Application,
    shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, Shop},
};

const RECOVERY_LIMIT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn shop_recovers() {
    let mut shop = Shop::open().await;
    let proxy = Proxy::start().await;
    for service in [GATEWAY, PAYMENTS, INVENTORY, ORDERS] {
        let url = proxy.url_for(&shop.database(service).url);
        shop.start(service, &[("BREW__DATABASE__URL", &url)]).await;
    }
    shop.customers.load(50, Duration::from_secs(1)).await;

    proxy.lose_connections();
    let started = Instant::now();
    let orders = shop.database(ORDERS).client().await;
    let has_recovered = "select from orders having bool_or(id > 50 and status = 'completed')
                            and not bool_or(id <= 51 and status in ('pending', 'confirmed'))";
    within(RECOVERY_LIMIT, "completed orders", async || {
        shop.customers.place("latte", "tok_good").await;
        orders.query_opt(has_recovered, &[]).await.unwrap()
    })
    .await;
    println!("the shop recovered after {:.0?}", started.elapsed());

    shop.await_final_orders().await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn receiver_recovers() {
    let app = Application::new().await;
    let proxy = Proxy::start().await;
    let _receiver = app.start_receiver(&[("DATABASE_URL", &proxy.url_for(&app.database.url))]);
    app.send(&["a=1"]).await;
    app.until_offset(1).await;

    // The worst moment is in the middle of a query.
    let holder = app.database.client().await;
    holder.batch_execute("begin; lock table dead_letter_waits").await.unwrap();
    app.send(&["a=2"]).await;
    let waiting = "select from pg_locks where relation = 'dead_letter_waits'::regclass and not granted";
    until("a query in progress", async || holder.query(waiting, &[]).await.unwrap().pop()).await;
    proxy.lose_connections();
    let started = Instant::now();
    drop(holder);
    app.send(&["a=3"]).await;

    within(RECOVERY_LIMIT, "the receiver", async || {
        let is_ready = http_get(&app.admin, "/readyz").await?.contains("200 OK");
        (is_ready && app.stored_offset().await == 3).then_some(())
    })
    .await;
    println!("the receiver recovered after {:.0?}", started.elapsed());
    assert_eq!(app.applied().await, ["a=1", "a=2", "a=3"]);
}

#[tokio::test]
async fn console_recovers() {
    let database = testkit::database(outbox::migrations("library")).await;
    let proxy = Proxy::start().await;
    let console = Console::start(&proxy.url_for(&database.url), &testkit::kafka().brokers, &[]).await;
    let shows_pending = async |rows: i64| {
        (console.json("/api/v1/outboxes").await[0]["status"]["pending"] == rows).then_some(())
    };
    until("the first sample", async || shows_pending(0).await).await;

    proxy.lose_connections();
    database.execute("select outbox_append('a', 'books', '{}')").await;
    within(RECOVERY_LIMIT, "a new sample", async || shows_pending(1).await).await;
}
