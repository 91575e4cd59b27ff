//! Tests how the connection pool recovers when the database host vanishes without closing its connections.

use futures::future::join_all;
use sea_orm::{ConnectionTrait, TransactionTrait};
use testkit::{Proxy, TestDatabase, until};

#[tokio::test]
async fn database_pool_replaces_connections_that_no_longer_respond() {
    let database = testkit::database(Vec::new()).await;
    let proxy = Proxy::start().await;
    let database = TestDatabase { url: proxy.url_for(&database.url) };
    let pool = database.pool().await;
    let transactions = join_all((0..database.options().max_connections).map(|_| pool.begin())).await;
    assert!(transactions.iter().all(Result::is_ok));

    // The open connections stop responding. New connections work, as after a failover.
    proxy.hold(|_| true);
    drop(transactions);
    until("a working connection", async || pool.execute_unprepared("select").await.ok()).await;
}
