//! An event that fails in the shop holds up no other order, and a fault that ends makes no dead letter.

use std::time::Duration;

use events::topic;
use testkit::{free_address, http_get, until, within};

use crate::shop::{INVENTORY, ORDERS, PAYMENTS, Shop};

const SECOND: Duration = Duration::from_secs(1);
const COMPLETED: &str = "orders where status = 'completed'";
/// The alerts `DeadLetters`, `KeysAreStuck` and `ConsumerHasGap` fire on these metrics.
const DEAD_LETTERS: &str = "brew_consumer_dead_letters_total";
const STUCK_KEYS: &str = "brew_consumer_stuck_keys";
const GAPS: &str = "brew_consumer_gaps";

struct Metrics {
    address: String,
}

impl Metrics {
    /// Restarts `service` with a known admin port.
    async fn of(shop: &mut Shop, service: &'static str, overrides: &[(&str, &str)]) -> Self {
        let address = free_address();
        shop.start(service, &[overrides, &[("BREW__ADMIN__ADDRESS", &address)]].concat()).await;
        Self { address }
    }

    async fn await_value(&self, name: &str, value: u32) {
        let has_value = |line: &str| line.starts_with(name) && line.ends_with(&format!(" {value}"));
        let found =
            async || http_get(&self.address, "/metrics").await.filter(|page| page.lines().any(has_value));
        until(&format!("{name} to be {value}"), found).await;
    }
}

#[tokio::test]
async fn failing_confirmation_and_refund_hold_up_only_their_own_orders() {
    let mut shop = Shop::open().await;
    // A second member's rebalance could put the confirmation and the cancellation in one batch, which would succeed.
    let inventory = Metrics::of(&mut shop, INVENTORY, &[("BREW__CONSUMER__MEMBERS", "1")]).await;
    let payments = Metrics::of(&mut shop, PAYMENTS, &[]).await;

    // The second order is charged but cannot complete, so its cancellation needs a refund.
    let two_orders = "new.status = 'committed' and new.order_id in ('order-1', 'order-2')";
    shop.refuse(INVENTORY, "reservations", two_orders).await;
    shop.refuse(PAYMENTS, "gateway_calls", "new.operation = 'refund' and new.order_id = 'order-2'").await;
    shop.customers.load(12, SECOND).await;
    shop.await_count(ORDERS, COMPLETED, 10).await;
    shop.await_count(PAYMENTS, "payments where status = 'captured'", 12).await;
    shop.brew("order cancel order-2").await;

    shop.customers.load(10, SECOND).await;
    shop.await_count(ORDERS, COMPLETED, 20).await;
    shop.during_mix(10, inventory.await_value(DEAD_LETTERS, 2)).await;
    shop.during_mix(10, payments.await_value(DEAD_LETTERS, 1)).await;

    let status = shop.brew(&format!("inbox status --url {}", shop.database(INVENTORY).url)).await;
    assert!(status.contains("brewctl dlq list --of inventory-service"), "{status}");
    let listed = shop.brew("dlq list --of inventory-service").await;
    assert!(listed.contains("order-1") && listed.contains("no milk"), "{listed}");

    shop.fix(INVENTORY).await;
    shop.fix(PAYMENTS).await;
    shop.brew("dlq redrive --all").await;
    shop.await_count(ORDERS, "orders where id = 1 and status = 'completed'", 1).await;
    shop.await_count(PAYMENTS, "payments where order_id = 'order-2' and status = 'refunded'", 1).await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn failing_burst_and_its_redrive_hold_up_no_other_order() {
    let mut shop = Shop::open().await;
    shop.customers.load(1, SECOND).await;
    shop.await_final_orders().await;
    let first_mochas = "new.sku = 'mocha' and substr(new.order_id, 7)::bigint <= 31";
    shop.refuse(INVENTORY, "reservation_lines", first_mochas).await;
    let await_dead_letters = async |shop: &Shop, count| {
        until("the dead letters", async || (shop.dead_letters(INVENTORY).await == count).then_some(())).await;
    };

    for _ in 0..30 {
        shop.customers.place("mocha", "tok_good").await;
    }
    shop.customers.load(12, 6 * SECOND).await;
    shop.await_count(ORDERS, COMPLETED, 13).await;
    assert_eq!(shop.dead_letters(INVENTORY).await, 0, "the lattes waited for the mochas' dead letters");
    shop.during_mix(10, await_dead_letters(&shop, 30)).await;

    shop.start(INVENTORY, &[]).await;
    shop.brew("dlq redrive --all").await;
    let last_id = shop.last_order_id().await;
    shop.customers.load(12, SECOND).await;
    shop.await_count(ORDERS, &format!("{COMPLETED} and id > {last_id}"), 12).await;
    await_dead_letters(&shop, 60).await;

    shop.fix(INVENTORY).await;
    shop.brew("dlq redrive --all").await;
    shop.await_final_orders().await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn failing_cancellation_heals_without_a_dead_letter() {
    let mut shop = Shop::open().await;
    shop.stop(INVENTORY).await;
    shop.customers.load(2, SECOND).await;
    shop.await_count(PAYMENTS, "payments where status = 'authorized'", 2).await;

    shop.refuse(PAYMENTS, "gateway_calls", "new.order_id = 'order-1'").await;
    shop.brew("order cancel order-1").await;
    shop.brew("order cancel order-2").await;
    shop.await_count(ORDERS, "order_history where at < now() - interval '8 seconds'", 2).await;
    assert_eq!(shop.count(PAYMENTS, "payments where status = 'voided'").await, 1);

    shop.fix(PAYMENTS).await;
    shop.await_count(PAYMENTS, "payments where status = 'voided'", 2).await;
    assert_eq!(shop.dead_letters(PAYMENTS).await, 0);
    shop.start(INVENTORY, &[]).await;
    shop.brew("verify --wait 60s").await;
}

#[tokio::test]
async fn failing_migration_of_two_minutes_cancels_no_order_and_shows_as_retrying() {
    let mut shop = Shop::open().await;
    // The console looks for a group with the consumer's name.
    let inventory = free_address();
    shop.start(INVENTORY, &[("BREW__ADMIN__ADDRESS", &inventory), ("BREW__CONSUMER__GROUP", INVENTORY)])
        .await;
    let inventory = Metrics { address: inventory };
    let (_console, console) = shop.console(&["--development"], &[]).await;
    shop.customers.load(1, SECOND).await;
    shop.await_final_orders().await;

    let required_column = "alter table reservations add barista text not null default 'Ada';
                           alter table reservations alter barista drop default";
    shop.execute(INVENTORY, required_column).await;
    shop.mix(20, 1).await;
    inventory.await_value(STUCK_KEYS, 20).await;
    let old_orders = "orders where status = 'pending' and created_at < now() - interval '2 minutes'";
    let have_aged = async || (shop.count(ORDERS, old_orders).await > 0).then_some(());
    shop.during_mix(2, within(130 * SECOND, "two minutes", have_aged)).await;

    let metrics = http_get(&console, "/metrics").await.unwrap();
    assert!(metrics.contains("brew_group_stopped{group=\"inventory-service\"} 0"), "{metrics}");
    let status = shop.brew(&format!("inbox status --url {}", shop.database(INVENTORY).url)).await;
    assert!(status.contains("brew.orders.v1/"), "{status}");

    shop.execute(INVENTORY, "alter table reservations drop barista").await;
    shop.assert_none_timed_out().await;
    inventory.await_value(STUCK_KEYS, 0).await;
    assert_eq!(shop.dead_letters(INVENTORY).await, 0);
}

#[tokio::test]
async fn failing_event_is_named_and_retried_if_isolation_is_off() {
    let mut shop = Shop::open().await;
    let log = shop.start_with_log(INVENTORY, &[("BREW__CONSUMER__ISOLATE_FAILURES", "false")]).await;
    shop.refuse(INVENTORY, "reservations", "new.order_id = 'order-6'").await;
    shop.customers.load(12, SECOND / 10).await;

    let names_it =
        |line: &&str| ["order-6", "brew.orders.v1/", "SQLSTATE P0001"].iter().all(|text| line.contains(text));
    let is_logged = async || std::fs::read_to_string(&log).unwrap().lines().filter(names_it).nth(4).map(drop);
    until("five retries of the order alone", is_logged).await;

    shop.fix(INVENTORY).await;
    shop.assert_all_complete(12).await;
    assert_eq!(shop.dead_letters(INVENTORY).await, 0);
}

/// The backlog makes payment-service store many responses of the provider together.
#[tokio::test]
async fn failing_response_of_the_provider_repeats_no_other_call() {
    let mut shop = Shop::open().await;
    shop.stop(PAYMENTS).await;
    shop.refuse(PAYMENTS, "payments", "new.status = 'authorized' and new.order_id ~ '[05]$'").await;
    shop.customers.load(30, SECOND).await;
    let log = shop.start_with_log(PAYMENTS, &[]).await;

    shop.await_count(ORDERS, COMPLETED, 24).await;
    let repeated = shop.count(PAYMENTS, "gateway_calls where attempts > 1 and order_id !~ '[05]$'").await;
    let unanswered = std::fs::read_to_string(log).unwrap().matches("the provider call is unknown").count();
    assert!(
        repeated as usize <= unanswered,
        "{repeated} calls were repeated, and {unanswered} had no answer"
    );

    shop.fix(PAYMENTS).await;
    shop.assert_all_complete(30).await;
}

#[tokio::test]
async fn restore_check_leaves_unread_failing_events_to_the_consumer() {
    let mut shop = Shop::open().await;
    shop.await_count(INVENTORY, "restore_check where restore_check_passed()", 1).await;
    shop.stop(INVENTORY).await;
    shop.refuse(INVENTORY, "reservations", "new.order_id = 'order-6'").await;
    let refuse_at_commit = "
        create constraint trigger refuse_at_commit after insert on reservations initially deferred
           for each row when (new.order_id = 'order-7') execute function refuse()";
    shop.execute(INVENTORY, refuse_at_commit).await;
    shop.customers.load(12, SECOND).await;
    shop.await_count(ORDERS, "outbox where published_at is null", 0).await;
    shop.execute(INVENTORY, "update restore_check set incarnation = null").await;

    shop.start(INVENTORY, &[]).await;
    shop.await_count(ORDERS, COMPLETED, 10).await;

    shop.fix(INVENTORY).await;
    shop.assert_all_complete(12).await;
    assert_eq!(shop.dead_letters(INVENTORY).await, 0);
}

/// Only the replay marks a payment for a lookup at the provider, so the check must not skip the event.
#[tokio::test]
async fn restore_check_retries_a_failing_event() {
    let mut shop = Shop::open().await;
    shop.await_count(PAYMENTS, "restore_check where restore_check_passed()", 1).await;
    shop.stop(PAYMENTS).await;
    shop.refuse(PAYMENTS, "payments", "new.order_id = 'order-6'").await;
    shop.customers.load(12, SECOND).await;
    shop.await_count(ORDERS, "outbox where published_at is null", 0).await;
    shop.execute(PAYMENTS, "update restore_check set incarnation = null").await;

    let log = shop.start_with_log(PAYMENTS, &[]).await;
    let names_it =
        |line: &&str| ["order-6", "brew.orders.v1/", "SQLSTATE P0001"].iter().all(|text| line.contains(text));
    let is_logged = async || std::fs::read_to_string(&log).unwrap().lines().filter(names_it).nth(3).map(drop);
    until("four attempts of the check", is_logged).await;

    shop.fix(PAYMENTS).await;
    shop.assert_all_complete(12).await;
    assert_eq!(shop.dead_letters(PAYMENTS).await, 0);
}

#[tokio::test]
async fn cancellation_that_expires_unread_is_a_gap() {
    let mut shop = Shop::open().await;
    shop.stop(PAYMENTS).await;
    shop.customers.place("latte", "tok_good").await;
    shop.await_count(INVENTORY, "reservations", 1).await;
    shop.stop(INVENTORY).await;
    shop.brew("order cancel order-1").await;

    let cancellation =
        until("the cancellation", async || testkit::read(topic::ORDERS).await.into_iter().nth(1)).await;
    messaging::admin::delete_records(&testkit::kafka(), topic::ORDERS, cancellation.partition, 2)
        .await
        .unwrap();
    let inventory = Metrics::of(&mut shop, INVENTORY, &[]).await;
    inventory.await_value(GAPS, 1).await;

    let selector = format!("--of {INVENTORY} --url {}", shop.database(INVENTORY).url);
    let verified = shop.try_brew(&format!("inbox verify {selector} --group {}", shop.group(INVENTORY))).await;
    assert!(!verified.status.success());
    assert!(String::from_utf8_lossy(&verified.stdout).contains("deleted the offsets 1 to 1"), "{verified:?}");

    shop.brew(&format!("inbox accept-gap {selector} --why test")).await;
    inventory.await_value(GAPS, 0).await;
}
