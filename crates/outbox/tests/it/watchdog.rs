//! The watchdog ends a connection only if its response will never arrive.

use std::time::Duration;

use outbox::connection::connect_with_check_interval;
use testkit::{Proxy, Replies};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The cases run side by side, because each takes two of the watchdog's checks.
#[tokio::test]
async fn lost_connections_fail_while_slow_and_idle_ones_stay_open() {
    let database = testkit::database(Vec::new()).await;
    let connect = async |url: &str| connect_with_check_interval(url, CHECK_INTERVAL).await;
    let assert_fails = async |parameters: &str, silence: fn(&Proxy)| {
        let proxy = Proxy::start().await;
        let client = connect(&(proxy.url_for(&database.url) + parameters)).await.unwrap();
        let bytes_before = proxy.reply_bytes();
        silence(&proxy);

        let restore_replies = async {
            testkit::until("a reply", async || (proxy.reply_bytes() > bytes_before).then_some(())).await;
            proxy.replies(Replies::Pass);
        };
        let query =
            tokio::time::timeout(Duration::from_secs(60), client.batch_execute("select pg_sleep_for('1 s')"));
        let (result, ()) = tokio::join!(query, restore_replies);
        assert!(result.expect("the query hangs").unwrap_err().is_closed());
    };
    let idle = connect(&database.url).await.unwrap();
    let slow = connect(&database.url).await.unwrap();
    let outlast_two_checks = format!("select pg_sleep_for('{} s')", CHECK_INTERVAL.as_secs_f32() * 2.5);

    tokio::join!(
        assert_fails("", Proxy::lose_connections),
        assert_fails("?sslmode=disable", |proxy| proxy.hold(|_| true)),
        assert_fails("", |proxy| proxy.replies(Replies::Lost)),
        async { slow.batch_execute(&outlast_two_checks).await.unwrap() },
    );
    idle.batch_execute("select").await.unwrap();
}
