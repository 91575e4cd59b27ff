//! Tests that each of Brew's database clients finds the Postgres primary when the URL also points to a Postgres
//! standby.

use outbox::{Session, cdc::Changes, migrations};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use testkit::{Proxy, Server, TestDatabase, server_of, session_options, until};

const APPEND: &str = "select outbox_append('a', 't', '{}')";

async fn with_standby() -> Option<(Server, TestDatabase)> {
    let mut server = Server::if_any().await?;
    let database = server.database(migrations("shop")).await;
    server.add_standby(false).await;
    Some((server, database))
}

async fn pool(url: &str) -> (DatabaseConnection, database::Options) {
    let options = database::Options { url: url.into(), max_connections: 4, acquire_timeout_ms: 1000 };
    (database::connect_for_lookups(&options).await.unwrap(), options)
}

/// The pool must also keep no connection to the standby, so that writes succeed once the URL points to the primary.
#[tokio::test]
async fn pool_is_not_ready_while_its_url_points_to_a_postgres_standby_instead_of_the_primary() {
    let Some((server, database)) = with_standby().await else { return };
    let ([primary, standby], dns) = (server.addresses(), Proxy::start().await);
    let url = database.url.replace(server_of(&database.url), &dns.address.to_string());
    dns.lead_to(standby);
    let (pool, options) = pool(&url).await;
    assert!(database::pinger(pool.clone(), &options)().await.is_err());
    assert!(Session::connect(&session_options(&url)).await.is_err());

    dns.lead_to(primary);
    for _ in 0..20 {
        pool.execute_unprepared(APPEND).await.unwrap();
    }
}

#[tokio::test]
async fn database_clients_find_the_primary_in_a_multi_host_url_before_and_after_a_failover() {
    let Some((mut server, database)) = with_standby().await else { return };
    let [primary, standby] = server.addresses();
    let url = |hosts: [&str; 2]| database.url.replace(server_of(&database.url), &hosts.join(","));
    let (standby_first, primary_first) = (url([standby, primary]), url([primary, standby]));
    let (pool, options) = pool(&standby_first).await;
    database::migrate_at(&options, migrations("shop"), None).await.unwrap();
    pool.execute_unprepared(APPEND).await.unwrap();
    #[expect(clippy::disallowed_methods, reason = "the function under test")]
    let (operator, connection) = outbox::connection::connect_to(&standby_first, |_| {}).await.unwrap();
    tokio::spawn(connection);
    operator.batch_execute(APPEND).await.unwrap();
    Changes::check_connection(&session_options(&standby_first)).await.unwrap();

    server.fail_over(true).await;
    until("the pool to find the new primary", async || pool.execute_unprepared(APPEND).await.ok()).await;
    let mut session = Session::connect(&session_options(&primary_first)).await.unwrap();
    assert_eq!(session.poll().await.unwrap().oldest_id, Some(1));
}

#[tokio::test]
async fn a_pool_drops_a_connection_that_has_become_read_only() {
    let pool = testkit::database(migrations("shop")).await.pool().await;
    pool.execute_unprepared("set default_transaction_read_only = on").await.unwrap();
    for _ in 0..20 {
        pool.execute_unprepared(APPEND).await.unwrap();
    }
}
