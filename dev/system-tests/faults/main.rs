//! Tests of the whole shop, with its default settings, during long outages and failovers. Run them with
//! `make test-faults`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

#[path = "../shop/mod.rs"]
mod shop;

use std::time::{Duration, Instant};

use futures::future::join_all;
use nix::sys::signal::Signal;
use shop::{BREW, GATEWAY, INVENTORY, ORDERS, PAYMENTS, PUBLISHER, Shop};
use testkit::{Broker, Server, within};
use tokio::sync::Mutex;

const OUTAGE: Duration = Duration::from_secs(300);
const SECOND: Duration = Duration::from_secs(1);

/// A test holds this lock while it starts servers or processes a backlog. Each of these steps needs both cores of a
/// small machine. If two tests run such steps at once, calls to the payment provider time out and are retried with
/// backoff, which can delay orders by over a minute.
static CPU: Mutex<()> = Mutex::const_new(());

async fn open(server: &Server, broker: &Broker) -> Shop {
    Shop::open_on(server.database(Vec::new()).await.url, broker.options().brokers).await
}

#[tokio::test]
async fn a_five_minute_broker_outage_cancels_no_order() {
    let cpu = CPU.lock().await;
    let (server, mut broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    drop(cpu);
    shop.customers.load(30, 10 * SECOND).await;
    broker.freeze();
    shop.mix(1, OUTAGE.as_secs() / 2).await;
    broker.kill().await;
    shop.mix(1, OUTAGE.as_secs() / 2).await;
    let _cpu = CPU.lock().await;
    broker.restart().await;
    shop.assert_none_timed_out().await;
}

#[tokio::test]
async fn orders_are_not_cancelled_during_a_five_minute_outbox_pause() {
    let cpu = CPU.lock().await;
    let (server, broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    drop(cpu);
    shop.customers.load(30, 10 * SECOND).await;
    shop.brew("outbox pause --why test").await;
    shop.mix(1, OUTAGE.as_secs()).await;
    let _cpu = CPU.lock().await;
    shop.brew("outbox resume").await;
    shop.assert_none_timed_out().await;
}

/// Each outage queues about 1,500 orders, which exceeds the limit of the backlog.
#[tokio::test]
async fn shop_accepts_every_order_during_an_outage_of_kafka_the_publishers_or_a_consumer() {
    let _cpu = CPU.lock().await;
    let (server, mut broker) = tokio::join!(Server::start(), Broker::start());
    let mut shop = open(&server, &broker).await;
    shop.customers.load(10, SECOND).await;
    shop.assert_all_complete(10).await;

    for service in [Some(PUBLISHER), Some(INVENTORY), None] {
        match service {
            Some(name) => shop.kill(name).await,
            None => broker.kill().await,
        }
        assert_eq!(shop.mix(20, 90).await["accepted"], 1800, "without {service:?}");

        match service {
            Some(name) => shop.start(name, &[]).await,
            None => broker.restart().await,
        }
        shop.assert_none_timed_out().await;
    }
}

/// inventory-service stays in its consumer group, so nothing reports the outage. Declined cards still end orders.
#[tokio::test]
async fn shop_accepts_every_order_from_the_65th_second_of_an_unreported_outage() {
    let _cpu = CPU.lock().await;
    let (server, broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    shop.customers.load(10, SECOND).await;
    shop.assert_all_complete(10).await;

    shop.refuse_connections(INVENTORY).await;
    shop.mix(20, 65).await;
    let report = shop.mix(20, 20).await;
    assert_eq!(report["accepted"], 400, "{report}");

    shop.allow_connections(INVENTORY).await;
    shop.assert_none_timed_out().await;
}

#[tokio::test]
async fn orders_time_out_within_seventy_seconds_if_the_provider_hangs() {
    let cpu = CPU.lock().await;
    let (server, broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    shop.customers.load(5, SECOND).await;
    shop.assert_all_complete(5).await;
    drop(cpu);
    shop.signal(GATEWAY, Signal::SIGSTOP);
    shop.customers.load(70, 70 * SECOND).await;
    let waited = "orders join order_history on order_id = id
                  where id between 6 and 25 and cause = 'timed_out'
                    and at - created_at between interval '60 seconds' and interval '70 seconds'";
    shop.await_count(ORDERS, waited, 20).await;
}

/// The failing orders time out once no event waits any more, and their cancellations fail too.
#[tokio::test]
async fn other_orders_complete_while_one_in_a_hundred_fails_for_three_minutes() {
    let _cpu = CPU.lock().await;
    let (server, broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    shop.customers.load(10, SECOND).await;
    shop.assert_all_complete(10).await;

    shop.refuse(INVENTORY, "reservations", "new.order_id like '%00'").await;
    // Each customer waits for its response, so a single one falls below the rate on a slow machine.
    let started = Instant::now();
    join_all([(); 4].map(|()| shop.customers.load(900, 180 * SECOND))).await;
    println!("the shop took {:.1} orders a second", 3600.0 / started.elapsed().as_secs_f64());

    shop.await_count(ORDERS, "orders where status = 'completed'", 3610 - 36).await;
    let p99 = "
        select (extract(epoch from percentile_disc(0.99) within group (order by at - created_at)) * 1000)::bigint
          from orders join order_history on order_id = id where to_status = 'completed' and id > 10";
    println!("the other orders have a p99 of {} ms", shop.database(ORDERS).number(p99).await);
    let have_failed = async || (shop.dead_letters(INVENTORY).await > 36 + 5).then_some(());
    within(OUTAGE, "the cancellations' dead letters", have_failed).await;

    shop.fix(INVENTORY).await;
    shop.brew("dlq redrive --all").await;
    shop.await_final_orders().await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn faults_of_the_whole_database_make_no_dead_letter() {
    let _cpu = CPU.lock().await;
    let (mut server, broker) = tokio::join!(Server::start(), Broker::start());
    let shop = open(&server, &broker).await;
    shop.customers.load(10, SECOND).await;
    shop.assert_all_complete(10).await;

    shop.execute(INVENTORY, "alter table reservation_lines rename to dropped").await;
    shop.mix(5, 15).await;
    shop.execute(INVENTORY, "alter table dropped rename to reservation_lines").await;
    shop.mix(5, 5).await;
    shop.await_final_orders().await;

    shop.refuse_connections(INVENTORY).await;
    shop.mix(5, 15).await;
    shop.allow_connections(INVENTORY).await;
    shop.mix(5, 5).await;
    shop.await_final_orders().await;

    let slow_check = "
        create function delay() returns trigger language plpgsql
            as $$ begin perform pg_sleep_for('15 seconds'); return new; end $$;
        create trigger delay before update on restore_check
           for each row when (new.incarnation <> old.incarnation) execute function delay()";
    shop.execute(INVENTORY, slow_check).await;
    tokio::join!(shop.mix(5, 20), server.restart());

    shop.assert_none_timed_out().await;
    assert_eq!([shop.dead_letters(INVENTORY).await, shop.dead_letters(PAYMENTS).await], [0, 0]);
}

/// The failover loses recent commits, but the events of the lost orders have already reached Kafka.
#[tokio::test]
async fn shop_recovers_orders_that_were_lost_in_a_postgres_failover() {
    let _cpu = CPU.lock().await;
    let (mut server, broker) = tokio::join!(Server::start(), Broker::start());
    server.add_standby(false).await;
    let mut shop = open(&server, &broker).await;
    // The provider's database is on another server, so the failover does not roll it back.
    let provider = testkit::database(Vec::new()).await;
    let provider_url = [("BREW__DATABASE__URL", provider.url.as_str())];
    let gateway = std::path::Path::new(BREW).with_file_name(GATEWAY);
    assert!(
        testkit::run_to_end(gateway.to_str().unwrap(), &["migrate"], &provider_url).await.status.success()
    );
    shop.start(GATEWAY, &provider_url).await;

    shop.customers.load(30, 8 * SECOND).await;
    server.cut_off_standby().await;
    shop.customers.load(30, 3 * SECOND).await;
    shop.await_count(ORDERS, "outbox where event_type = 'order.created' and published_at is null", 0).await;
    server.fail_over(false).await;
    shop.customers.load(30, 3 * SECOND).await;

    shop.await_count(ORDERS, "orders where status = 'completed'", 90).await;
    shop.await_count(PAYMENTS, "payments where status = 'captured'", 90).await;
    assert_eq!(provider.number("select count(*) from authorizations").await, 90);
    assert_eq!(provider.number("select count(*) from authorizations where status = 'captured'").await, 90);
}

#[tokio::test]
async fn brewctl_topics_uses_replication_factor_two_on_a_cluster_of_two_brokers() {
    let _cpu = CPU.lock().await;
    let broker = Broker::start().await;
    let _second = broker.second().await;
    let kafka = broker.options();
    testkit::until("both brokers", async || {
        messaging::admin::broker_count(&kafka, SECOND).await.ok().filter(|count| *count == 2)
    })
    .await;
    let output = testkit::run_to_end(BREW, &["topics", "--brokers", &kafka.brokers], &[]).await;
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(printed.matches("created with replication factor 2").count(), 10, "{printed}");
}
