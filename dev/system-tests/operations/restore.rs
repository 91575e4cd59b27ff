//! Tests that restore one service's database from a backup, while Kafka and the payment provider keep their newer
//! state.

use std::{collections::BTreeSet, time::Duration};

use proto::order::v1::{
    OrderLine, PlaceOrderRequest, PlaceOrderResponse, order_service_client::OrderServiceClient,
};
use serde_json::Value;
use tonic::Code;

use crate::shop::{GATEWAY, INVENTORY, ORDERS, PAYMENTS, Shop};

const SECOND: Duration = Duration::from_secs(1);

/// Copies a service's database and returns the copy's name. It disconnects the database's sessions first, because
/// Postgres cannot copy a database that is in use.
async fn back_up(shop: &Shop, service: &str) -> String {
    let (name, backup) = (service.replace('-', "_"), format!("backup_{}", uuid::Uuid::new_v4().simple()));
    let admin = shop.admin.client().await;
    admin.batch_execute(&format!("alter database {name} allow_connections false")).await.unwrap();
    testkit::until("the copy", async || {
        let disconnect = "select pg_terminate_backend(pid) from pg_stat_activity where datname = $1";
        admin.execute(disconnect, &[&name]).await.unwrap();
        admin.batch_execute(&format!("create database {backup} template {name}")).await.ok()
    })
    .await;
    admin.batch_execute(&format!("alter database {name} allow_connections true")).await.unwrap();
    backup
}

async fn restore(shop: &Shop, service: &str, backup: &str) {
    let (name, admin) = (service.replace('-', "_"), shop.admin.client().await);
    admin.batch_execute(&format!("drop database {name} with (force)")).await.unwrap();
    admin.batch_execute(&format!("alter database {backup} rename to {name}")).await.unwrap();
}

/// Runs `brewctl reconcile`, and returns its report for one service.
async fn reconcile(shop: &Shop, service: &str, flags: &str) -> Value {
    let reports: Vec<Value> =
        serde_json::from_str(&shop.brew(&format!("reconcile --json {flags}")).await).unwrap();
    reports.into_iter().find(|report| report["database"] == service.replace('-', "_")).unwrap()
}

/// Every customer uses the same idempotency key. The lines are not sorted, because their order affects the fingerprint.
fn request_of(customer: &str) -> PlaceOrderRequest {
    PlaceOrderRequest {
        customer: customer.to_owned(),
        lines: ["mocha", "latte"].map(|sku| OrderLine { sku: sku.to_owned(), quantity: 1 }).into(),
        idempotency_key: "one-key-for-all-customers".to_owned(),
        payment_token: "tok_good".to_owned(),
    }
}

/// Repeats `request` until it is accepted or refused for its key. Returns the order's id, and whether it existed
/// before.
async fn place(shop: &Shop, request: PlaceOrderRequest) -> Result<(String, bool), Code> {
    let address = format!("http://{}", shop.addresses[ORDERS]);
    testkit::until("an answer", async || {
        let mut client = OrderServiceClient::connect(address.clone()).await.ok()?;
        match client.place_order(request.clone()).await.map(tonic::Response::into_inner) {
            Ok(PlaceOrderResponse { order, replayed }) => {
                let order = order.unwrap();
                assert_eq!(order.customer, request.customer);
                Some(Ok((order.order_id, replayed)))
            }
            Err(status) => (status.code() == Code::FailedPrecondition).then_some(Err(status.code())),
        }
    })
    .await
}

/// The first repeat arrives before order-service has noticed the restore.
#[tokio::test]
async fn repeated_request_gets_its_recovered_order_back() {
    let shop = Shop::open().await;
    shop.await_count(ORDERS, "restore_check where restore_check_passed()", 1).await;
    let backup = back_up(&shop, ORDERS).await;
    // Up to version 1.6.0, `order.created` had neither the customer nor the key.
    shop.brew("outbox pause --of order-service --why test").await;
    shop.customers.place("latte", "tok_good").await;
    shop.execute(ORDERS, "update outbox set payload = payload - 'customer' - 'idempotency_key'").await;
    shop.brew("outbox resume --of order-service --why test").await;
    let (adas, _) = place(&shop, request_of("ada")).await.unwrap();
    let (bobs, _) = place(&shop, request_of("bob")).await.unwrap();
    shop.assert_all_complete(3).await;

    restore(&shop, ORDERS, &backup).await;

    assert_eq!(place(&shop, request_of("bob")).await, Ok((bobs, true)));
    assert_eq!(place(&shop, request_of("ada")).await, Ok((adas, true)));
    let changed = PlaceOrderRequest { payment_token: "another".to_owned(), ..request_of("ada") };
    assert_eq!(place(&shop, changed).await, Err(Code::FailedPrecondition));
    let (_, replayed) = place(&shop, request_of("cy")).await.unwrap();
    assert!(!replayed);
    shop.assert_all_complete(4).await;
    assert_eq!(shop.count(ORDERS, "orders where customer = '(unknown)'").await, 1);
    assert_eq!(shop.count(GATEWAY, "ledger where operation = 'capture'").await, 4);
}

/// Without Kafka, order-service cannot recognise a repeat, and accepts it as a new order.
#[tokio::test]
async fn repeat_that_was_accepted_before_the_rebuild_is_cancelled() {
    let mut shop = Shop::open().await;
    shop.await_count(ORDERS, "restore_check where restore_check_passed()", 1).await;
    let backups = [back_up(&shop, ORDERS).await, back_up(&shop, ORDERS).await];
    let (adas, _) = place(&shop, request_of("ada")).await.unwrap();
    let (bobs, _) = place(&shop, request_of("bob")).await.unwrap();
    shop.assert_all_complete(2).await;
    shop.stop(ORDERS).await;
    restore(&shop, ORDERS, &backups[0]).await;
    shop.start(ORDERS, &[("BREW__KAFKA__BROKERS", &testkit::free_address())]).await;
    // A new customer takes the key that Ada's order had.
    let (cys, _) = place(&shop, request_of("cy")).await.unwrap();
    let (repeat, _) = place(&shop, request_of("bob")).await.unwrap();

    // After the second restore, Kafka has both of Bob's orders.
    for backup in [None, Some(&backups[1])] {
        shop.stop(ORDERS).await;
        if let Some(backup) = backup {
            restore(&shop, ORDERS, backup).await;
        }
        shop.start(ORDERS, &[]).await;
        shop.await_count(ORDERS, "restore_check where restore_check_passed()", 1).await;
        shop.await_final_orders().await;
        shop.brew("verify --wait 60s").await;

        assert_eq!(shop.count(GATEWAY, "ledger where operation = 'capture'").await, 3);
        let cancelled = format!("orders where 'order-' || id = '{repeat}' and status = 'cancelled'");
        assert_eq!(shop.count(ORDERS, &cancelled).await, 1);
        assert_eq!(shop.count(ORDERS, &format!("restore_findings where subject = '{repeat}'")).await, 1);
        for (customer, order) in [("ada", &adas), ("bob", &bobs), ("cy", &cys)] {
            assert_eq!(place(&shop, request_of(customer)).await, Ok((order.clone(), true)));
        }
    }
}

#[tokio::test]
async fn shop_under_load_recovers_its_orders_after_the_database_of_any_service_is_restored() {
    let shop = Shop::open().await;
    let mut accepted = shop.customers.load(5, SECOND).await;
    shop.await_final_orders().await;
    for service in [PAYMENTS, INVENTORY, ORDERS] {
        let load = async {
            loop {
                accepted.extend(shop.customers.load(1, SECOND / 10).await);
            }
        };
        let operator = async {
            shop.customers.load(5, SECOND).await;
            let backup = back_up(&shop, service).await;
            shop.customers.place("latte", "tok_declined").await;
            shop.customers.place("latte", "tok_capture_declined").await;
            let served = shop.customers.load(10, SECOND).await.pop().unwrap();
            let completed = format!("orders where 'order-' || id = '{served}' and status = 'completed'");
            shop.await_count(ORDERS, &completed, 1).await;
            // Simulate that all idempotency keys have expired at the provider.
            shop.execute(GATEWAY, "delete from answers; update ledger set idempotency_key = id").await;
            restore(&shop, service, &backup).await;
            shop.customers.load(10, 2 * SECOND).await;
            served
        };
        let served = tokio::select! {
            served = operator => served,
            () = load => unreachable!(),
        };

        shop.brew("verify --wait 60s").await;
        let report = reconcile(&shop, service, "--dry-run").await;
        assert!(
            report["recovered"].as_array().unwrap().iter().any(|item| item["subject"] == served),
            "{report}"
        );
        assert_ne!(report["unrecoverable"], serde_json::json!([]));
        assert_eq!(reconcile(&shop, service, "--why restored").await, report);
        assert_eq!(shop.count(service, "restore_findings where acknowledged_at is null").await, 0);
        assert_ne!(
            shop.count(service, "outbox_decisions where action = 'reconcile' and why = 'restored'").await,
            0
        );
    }

    assert_eq!(accepted.iter().collect::<BTreeSet<_>>().len(), accepted.len(), "a number was issued twice");
    assert_eq!(shop.count(GATEWAY, "ledger where operation = 'refund'").await, 0);
    // Before each of the three restores, the test placed two orders whose payment is declined. Only those six orders
    // may be cancelled.
    assert_eq!(shop.count(ORDERS, "orders where status <> 'completed'").await, 6);
    assert_eq!(shop.count(INVENTORY, "reservations where status <> 'committed'").await, 6);
    assert_eq!(shop.brew("dlq list --json").await, "[]\n");
    let again = reconcile(&shop, ORDERS, "--since 1h --why again").await;
    assert_eq!(again["recovered"], serde_json::json!([]));
}

/// Every confirmation waits, while inventory-service reserves stock for the orders behind them.
#[tokio::test]
async fn shop_keeps_waiting_events_through_a_kill_a_rebalance_and_a_restore() {
    let mut shop = Shop::open().await;
    shop.refuse(INVENTORY, "reservations", "new.status = 'committed'").await;
    let confirm_more = async |shop: &Shop, total| {
        shop.customers.load(20, 4 * SECOND).await;
        shop.await_count(ORDERS, "orders where status = 'confirmed'", total).await;
    };
    confirm_more(&shop, 20).await;

    shop.kill(INVENTORY).await;
    shop.start(INVENTORY, &[]).await;
    confirm_more(&shop, 40).await;

    let _replicas = [shop.start_replica(INVENTORY), shop.start_replica(INVENTORY)];
    confirm_more(&shop, 60).await;
    let name = shop.group(INVENTORY);
    let group = messaging::group::Group::new(&testkit::kafka(), &name).unwrap();
    testkit::until("six members", async || group.members(&name).await.ok().filter(|all| all.len() == 6))
        .await;

    let backup = back_up(&shop, INVENTORY).await;
    confirm_more(&shop, 80).await;
    tokio::join!(restore(&shop, INVENTORY, &backup), confirm_more(&shop, 100));

    shop.fix(INVENTORY).await;
    shop.assert_all_complete(100).await;
    assert_eq!(shop.dead_letters(INVENTORY).await, 0);
}

/// payment-service authorizes ten payments while its outbox is paused, and a restore then erases the service's rows for
/// those payments. Kafka has no events for these authorizations, so only the provider still knows about them.
/// payment-service must capture or void each one, and must not authorize any order again.
#[tokio::test]
async fn payment_service_settles_each_authorization_once_after_a_restore_erases_its_rows() {
    let mut shop = Shop::open().await;
    let backup = back_up(&shop, PAYMENTS).await;
    shop.brew("outbox pause --of payment-service --why test").await;
    let orders = shop.customers.load(10, SECOND).await;
    shop.await_count(GATEWAY, "authorizations", 10).await;
    shop.stop(PAYMENTS).await;
    let never_authorized = shop.customers.place("latte", "tok_good").await;
    for order in [&orders[0], &never_authorized] {
        shop.brew(&format!("order cancel {order}")).await;
    }
    shop.await_count(ORDERS, "outbox where published_at is null", 0).await;
    shop.execute(GATEWAY, "delete from answers; update ledger set idempotency_key = id").await;

    restore(&shop, PAYMENTS, &backup).await;
    // Start payment-service with a new consumer group, so that it also replays the topic from the start.
    shop.start(PAYMENTS, &[("BREW__CONSUMER__GROUP", &backup)]).await;
    shop.await_final_orders().await;
    assert_eq!(shop.count(GATEWAY, "authorizations").await, 10);
    shop.brew("verify --wait 60s").await;
    assert_eq!(shop.count(GATEWAY, "authorizations where status = 'captured'").await, 9);
    assert_eq!(shop.count(GATEWAY, "authorizations where status = 'voided'").await, 1);
}

/// While Kafka is unreachable, the restored order-service must still accept new orders. It must not reuse the id of any
/// order that was lost in the restore.
#[tokio::test]
async fn restored_order_service_cancels_no_order_until_it_can_reach_kafka() {
    let mut shop = Shop::open().await;
    shop.stop(PAYMENTS).await;
    let mut served = shop.customers.load(5, SECOND).await;
    let backup = back_up(&shop, ORDERS).await;
    shop.start(PAYMENTS, &[]).await;
    served.extend(shop.customers.load(5, SECOND).await);
    shop.assert_all_complete(10).await;
    shop.stop(ORDERS).await;
    restore(&shop, ORDERS, &backup).await;
    let age =
        "update orders set created_at = now() - interval '1 day', answer_due_at = now() - interval '1 day'";
    shop.execute(ORDERS, age).await;

    shop.start(ORDERS, &[("BREW__KAFKA__BROKERS", &testkit::free_address())]).await;
    let new = shop.customers.load(5, SECOND).await;
    assert!(new.iter().all(|id| !served.contains(id)), "{new:?}");
    assert!(!shop.try_brew(&format!("order cancel {}", served[0])).await.status.success());
    assert_eq!(shop.count(ORDERS, "orders where status = 'pending'").await, 10);

    shop.start(ORDERS, &[]).await;
    shop.assert_all_complete(15).await;
}

/// The restore loses a restock, so the backup has less stock than the completed orders used.
#[tokio::test]
async fn completed_orders_keep_their_reservations_after_an_inventory_database_restore() {
    let shop = Shop::open().await;
    let backup = back_up(&shop, INVENTORY).await;
    let restock = "update stock set available = available + 3 where sku = 'panettone';
                   insert into restocks values ('a delivery', 'panettone', 3)";
    shop.execute(INVENTORY, restock).await;
    for _ in 0..9 {
        shop.customers.place("panettone", "tok_good").await;
    }
    shop.brew("verify --wait 60s").await;

    restore(&shop, INVENTORY, &backup).await;
    shop.brew("verify --wait 60s").await;
    assert_eq!(shop.count(INVENTORY, "reservations where status = 'committed'").await, 8);
    assert!(shop.brew("reconcile --dry-run").await.contains("panettone: a restock of at least 3 was lost"));
}

/// After a restore, a service compares its database with Kafka. It normally starts reading Kafka at offsets that are
/// stored in the database. The first release stored no such offsets, so its backups have none.
#[tokio::test]
async fn running_order_service_recovers_from_a_backup_made_by_the_first_release() {
    let mut shop = Shop::open().await;
    shop.stop(PAYMENTS).await;
    shop.customers.load(5, SECOND).await;
    let backup = back_up(&shop, ORDERS).await;
    let downgrade = concat!(
        include_str!("../../../services/order-service/migrations/0006_track_progress.down.sql"),
        include_str!("../../../services/order-service/migrations/0005_create_pipeline_probe.down.sql"),
        include_str!("../../../services/order-service/migrations/0004_never_reuse_numbers.down.sql"),
        include_str!("../../../crates/shop-service/migrations/0001_create_restore_check.down.sql"),
        "delete from seaql_migrations where version ~ '^(recovery|order_service_000[456])';
         update orders set created_at = now() - interval '1 day', answer_due_at = now() - interval '1 day'"
    );
    shop.execute(&backup, downgrade).await;
    shop.start(PAYMENTS, &[]).await;
    shop.customers.load(5, SECOND).await;
    shop.assert_all_complete(10).await;

    restore(&shop, ORDERS, &backup).await;
    assert!(!shop.try_brew("order place latte").await.status.success(), "it would reuse a number");
    shop.brew("lab db-init").await;
    shop.customers.load(5, SECOND).await;
    shop.assert_all_complete(15).await;
}
