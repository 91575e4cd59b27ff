//! Database failures and overload during `PlaceOrder`. A failed call must leave no rows behind.

use futures::{StreamExt, stream::FuturesUnordered};
use secrecy::ExposeSecret;
use tonic::Code;

use crate::fixture::{Shop, order};

/// The service's background tasks also wait for a lock on `orders`, and must not count as calls.
const BLOCKED_CALLS: &str = "
    select count(*) from pg_stat_activity
     where datname = current_database() and wait_event_type = 'Lock' and query like '%insert into orders (customer,%'";

#[tokio::test]
async fn place_order_stores_no_order_if_the_outbox_insert_fails() {
    let shop = Shop::open().await;
    let client = shop.database.client().await;
    client.batch_execute("alter table outbox rename to outbox_away").await.unwrap();
    let status = shop.place(order(&[("latte", 1)])).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    client.batch_execute("alter table outbox_away rename to outbox").await.unwrap();
    assert_eq!(shop.rows().await, (0, 0, 0));
    shop.place(order(&[("latte", 1)])).await.unwrap();
    assert_eq!(shop.rows().await, (1, 1, 1));
}

/// A trigger terminates the Postgres session after the order's insert and before the event's insert.
#[tokio::test]
async fn order_is_not_stored_if_the_connection_dies_before_the_outbox_insert() {
    let shop = Shop::open().await;
    let client = shop.database.client().await;
    client
        .batch_execute(
            "create function die() returns trigger language plpgsql as
                 $$ begin perform pg_terminate_backend(pg_backend_pid()); return new; end $$;
             create trigger die before insert on outbox for each row execute function die();",
        )
        .await
        .unwrap();
    let status = shop.place(order(&[("latte", 1)])).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    client.batch_execute("drop trigger die on outbox").await.unwrap();
    assert_eq!(shop.rows().await, (0, 0, 0));
}

#[tokio::test]
async fn place_order_returns_unavailable_during_a_postgres_outage_and_succeeds_afterwards() {
    let shop = Shop::open().await;
    shop.place(order(&[("latte", 1)])).await.unwrap();
    let name = shop.database.url.rsplit('/').next().unwrap().to_owned();
    let admin = testkit::database(Vec::new()).await.client().await;
    let outage = format!(
        "alter database {name} allow_connections false;
         select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'"
    );
    admin.batch_execute(&outage).await.unwrap();
    let status = shop.place(order(&[("latte", 1)])).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert!(!status.message().contains("postgres://"));
    admin.batch_execute(&format!("alter database {name} allow_connections true")).await.unwrap();
    shop.place(order(&[("latte", 1)])).await.unwrap();
    assert_eq!(shop.rows().await, (2, 2, 2));
}

/// A table lock blocks as many `PlaceOrder` calls as `grpc.max_calls` allows. One more call is rejected immediately and
/// stores nothing.
#[tokio::test]
async fn grpc_call_over_the_concurrency_limit_is_rejected_and_the_earlier_calls_succeed() {
    const MAX_CALLS: usize = 4;
    let shop = Shop::open_with(|settings| settings.grpc.max_calls = MAX_CALLS).await;
    let mut client = shop.database.client().await;
    let lock = client.transaction().await.unwrap();
    lock.batch_execute("lock table orders in access exclusive mode").await.unwrap();
    let waiting = (0..MAX_CALLS).map(|_| shop.place(order(&[("latte", 1)])));
    let waiting = futures::future::join_all(waiting);
    let rejected = async {
        testkit::until("all calls to wait for the lock", async || {
            (shop.database.number(BLOCKED_CALLS).await == i64::try_from(MAX_CALLS).unwrap()).then_some(())
        })
        .await;
        let status = shop.place(order(&[("latte", 1)])).await.unwrap_err();
        lock.commit().await.unwrap();
        status
    };
    let (served, status) = tokio::join!(waiting, rejected);
    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
    assert!(served.iter().all(Result::is_ok), "{served:?}");
    shop.place(order(&[("latte", 1)])).await.unwrap();
    let five = i64::try_from(MAX_CALLS + 1).unwrap();
    assert_eq!(shop.rows().await, (five, five, five));
}

/// In this test, opening a database connection takes longer than a gRPC call is allowed to wait for one. The calls time
/// out, but their connection attempts must continue. Otherwise no connection would ever open under load.
#[tokio::test]
async fn slow_database_connection_attempts_continue_after_their_grpc_calls_time_out() {
    let proxy = testkit::Proxy::start().await;
    let shop = Shop::open_with(|settings| {
        settings.database = through(&proxy, settings.database.clone());
        settings.database.acquire_timeout_ms = 50;
    })
    .await;
    let max_connections = 10;
    for _ in 0..3 {
        let calls = (0..2 * max_connections).map(|_| shop.place(order(&[("latte", 1)])));
        for refused in futures::future::join_all(calls).await {
            assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
        }
    }
    // Together, the 60 calls must not start more than `max_connections` connection attempts.
    assert!((1..=max_connections).contains(&proxy.connections()), "{}", proxy.connections());
    proxy.lead_to(testkit::server_of(&shop.database.url));
    testkit::until("a call to succeed", async || shop.place(order(&[("latte", 1)])).await.ok()).await;
    assert!(proxy.connections() <= max_connections, "{}", proxy.connections());
}

/// gRPC calls may use only two of the pool's four connections. Of eight calls, two wait for the table lock, and the
/// other six time out while waiting for a connection.
#[tokio::test]
async fn blocked_grpc_calls_do_not_use_the_connections_reserved_for_background_work() {
    let shop = Shop::open_with(|settings| {
        settings.database.max_connections = 4;
        settings.database.acquire_timeout_ms = 300;
    })
    .await;
    let mut client = shop.database.client().await;
    let lock = client.transaction().await.unwrap();
    lock.batch_execute("lock table orders in access exclusive mode").await.unwrap();
    let await_blocked = async |calls: i64| {
        testkit::until("blocked calls", async || {
            (shop.database.number(BLOCKED_CALLS).await == calls).then_some(())
        })
        .await;
    };
    // The timeout includes opening a connection, so one of the first two calls may need several attempts.
    let take_connection = async |earlier_calls: i64| {
        await_blocked(earlier_calls).await;
        testkit::until("a call to succeed", async || shop.place(order(&[("latte", 1)])).await.ok()).await;
    };
    let refuse_others = async {
        await_blocked(2).await;
        let mut calls: FuturesUnordered<_> = (0..6).map(|_| shop.place(order(&[("latte", 1)]))).collect();
        while let Some(refused) = calls.next().await {
            assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
        }
        assert_eq!(shop.database.number(BLOCKED_CALLS).await, 2);
        lock.commit().await.unwrap();
    };
    tokio::join!(take_connection(0), take_connection(1), refuse_others);
    assert_eq!(shop.rows().await, (2, 2, 2));
}

/// Returns `options` with a URL that connects through `proxy`.
fn through(proxy: &testkit::Proxy, options: database::Options) -> database::Options {
    let url = options
        .url
        .expose_secret()
        .replace(testkit::server_of(options.url.expose_secret()), &proxy.address.to_string());
    database::Options { url: url.into(), ..options }
}
