//! Tests that the current binaries can take over a shop from an earlier release. The shop has open orders, a dead
//! letter and a parked row. A parked row is an outbox row that could not be sent.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures::{FutureExt, future::join_all};
use serde_json::json;
use testkit::{free_address, until};

use crate::{
    BASELINE, Brew, brokers,
    databases::{self, GATEWAY, INVENTORY, ORDERS, PAYMENTS, column, database},
    fixture_path, json_fields,
    old_schema::Program,
    records,
};

/// The releases whose fixtures include the shop. The others did not change the shop's own tables.
const SHOP_RELEASES: [&str; 4] = ["f8d4d0e", "b08a9ce", "e03927b", "1fbac7d6"];

/// The expected result for each order: its status, its reservation, its payment, and the operations in the provider's
/// ledger.
const FINAL_STATES: [&str; 12] = [
    "order-1 | cancelled timed_out | released | voided | authorize void",
    "order-2 | completed | committed | captured | authorize capture",
    "order-3 | cancelled out_of_stock | rejected | voided | authorize void",
    "order-4 | cancelled payment_declined | released | declined | ",
    "order-5 | cancelled capture_failed | released | voided | authorize void",
    "order-6 | cancelled requested | released | refunded | authorize capture refund",
    "order-7 | completed | committed | captured | authorize capture",
    "order-8 | cancelled requested | released | voided | authorize void",
    "order-9 | completed | committed | captured | authorize capture",
    "order-10 | completed | committed | captured | authorize capture",
    "order-11 | completed | committed | captured | authorize capture",
    "order-12 | completed | committed | captured | authorize capture",
];

/// The other valid result for order-8. When its parked row is redriven, the order's creation and cancellation events
/// are published together. payment-service may then see the cancellation before it calls the provider. In that case,
/// there is no authorization to void.
const ORDER_8_NEVER_AUTHORIZED: &str = "order-8 | cancelled requested | released | cancelled | ";

/// This test uses the shop's fixed database and topic names. Tests run in parallel, so no other test in this binary may
/// use those names.
#[tokio::test]
async fn shop_of_an_earlier_release_keeps_its_data_and_finishes_every_order_after_the_upgrade() {
    for release in SHOP_RELEASES {
        let mut brew = Brew::new();
        // `local up` refuses servers that already hold a shop, so the `local reset` below deletes only what this test
        // created.
        brew.run("local up").await;
        let result = AssertUnwindSafe(upgrade(&mut brew, release)).catch_unwind().await;
        brew.run("local reset").await;
        if let Err(panic) = result {
            resume_unwind(panic);
        }
    }
}

async fn upgrade(brew: &mut Brew, release: &str) {
    databases::load(release).await;
    brew.run("topics").await;
    records::load(release).await;

    let tables = databases::snapshot().await;
    let gateway = free_address();
    let mut services = start_consumers(brew, &gateway);
    services.push(start_publisher());
    join_all(services.iter().map(Program::assert_waits_for_migrate)).await;
    services.iter().for_each(Program::freeze);

    // `lab db-init` runs each service's `migrate` command.
    brew.run("lab db-init").await;
    // Neither the waiting services nor the migrations may have changed a row.
    for table in &tables {
        table.assert_preserved().await;
    }
    json_fields::check(brew, release, "stopped").await;

    let provider = start_provider(gateway);
    provider.until_ready().await;
    services.iter().for_each(Program::thaw);
    join_all(services.iter().map(Program::until_ready)).await;
    until("orders 9 to 12 finish without an operator", async || {
        let open = "select count(*) from orders where id >= 9 and status in ('pending', 'confirmed')";
        (database(ORDERS).number(open).await == 0).then_some(())
    })
    .await;
    until("the stored extensions are applied", async || {
        (database(ORDERS).number("select count(*) from deadline_extensions").await == 0).then_some(())
    })
    .await;
    redrive_parked_row(brew).await;
    redrive_dead_letter(brew).await;
    brew.run("verify --wait 60s").await;
    assert_final_states().await;

    let retry = brew.json("order place latte=2 croissant --key compatibility-key-2").await;
    assert_eq!(retry["order_id"], "order-2", "the release's idempotency key returns the same order");
    // `brewctl load` places two new orders and waits for them to finish. It is one of the baseline's recorded commands.
    if release == BASELINE {
        json_fields::check(brew, release, "running").await;
    } else {
        brew.run("load --rate 2 --duration 1s").await;
    }
    assert_eq!(column(ORDERS, "select status from orders where id > 12").await, ["completed"; 2]);
    assert_eq!(brew.json("dlq list").await, json!([]));
    assert_eq!(brew.json("outbox parked").await, json!([]));

    join_all(services.into_iter().chain([provider]).map(Program::stop)).await;
}

async fn redrive_parked_row(brew: &Brew) {
    let parked = brew.json("outbox parked").await;
    assert_eq!(parked.as_array().unwrap().len(), 1, "{parked}");
    assert_eq!(parked[0]["aggregate_id"], "order-8");
    assert_eq!(parked[0]["behind"], 1, "the cancellation is still blocked");
    brew.run(&format!("outbox redrive {}", parked[0]["outbox_id"])).await;
}

async fn redrive_dead_letter(brew: &Brew) {
    // Only the dead letter of order-7 must be listed. The dead-letter topic also holds two records of order-6, but the
    // earlier release has already redriven those.
    let open = brew.json("dlq list").await;
    assert_eq!(open.as_array().unwrap().len(), 1, "{open}");
    assert_eq!(open[0]["key"], "order-7");
    assert_eq!(brew.json("order get order-7").await["status"], "confirmed");
    brew.run("dlq redrive --key order-7 --even-if-pruned").await;
}

async fn assert_final_states() {
    for expected in FINAL_STATES {
        let (order, _) = expected.split_once(' ').unwrap();
        let status = "concat_ws(' ', status, cancel_reason)";
        let queries = [
            (ORDERS, format!("select {status} from orders where 'order-' || id = '{order}'")),
            (INVENTORY, format!("select status from reservations where order_id = '{order}'")),
            (PAYMENTS, format!("select status from payments where order_id = '{order}'")),
            (GATEWAY, format!("select operation from ledger where reference = '{order}' order by id")),
        ];
        let mut parts = vec![order.to_owned()];
        for (name, query) in queries {
            parts.push(column(name, &query).await.join(" "));
        }
        let state = parts.join(" | ");
        if state != ORDER_8_NEVER_AUTHORIZED {
            assert_eq!(state, expected);
        }
    }
    assert_eq!(database(INVENTORY).number("select count(*) from dead_letter_waits").await, 0);
    assert_eq!(database(ORDERS).number("select count(*) from outbox_blocked").await, 0);
}

/// Starts the three services that consume events, and points `brew` at them. Pruning is off here and in the publisher.
/// It would eventually delete the fixtures' rows, whatever the retention period, and `brewctl verify` needs those rows.
fn start_consumers(brew: &mut Brew, gateway: &str) -> Vec<Program> {
    let (orders, inventory) = (free_address(), free_address());
    brew.env.insert("BREW_ORDER_SERVICE", format!("http://{orders}"));
    brew.env.insert("BREW_INVENTORY_SERVICE", format!("http://{inventory}"));
    let consumer = |name: &str, address: String| {
        vec![
            ("BREW__DATABASE__URL", database(name).url),
            ("BREW__GRPC__ADDRESS", address),
            ("BREW__KAFKA__BROKERS", brokers()),
            ("BREW__INBOX__RETENTION_MS", "0".to_owned()),
        ]
    };
    let mut inventory_settings = consumer(INVENTORY, inventory);
    inventory_settings.push(("BREW__CONSUMER__DEAD_LETTER_AGGREGATES_WAIT", "true".to_owned()));
    let mut payment_settings = consumer(PAYMENTS, free_address());
    payment_settings.push(("BREW__GATEWAY__URL", format!("http://{gateway}")));
    vec![
        start("inventory-service", &inventory_settings),
        start("payment-service", &payment_settings),
        start("order-service", &consumer(ORDERS, orders)),
    ]
}

fn start_provider(address: String) -> Program {
    let settings = [
        ("BREW__DATABASE__URL", database(GATEWAY).url),
        ("BREW__HTTP__ADDRESS", address),
        // The payment token of order-10 makes the provider hang on the first capture. Keep that hang short.
        ("BREW__MISBEHAVE__HANG_MS", "100".to_owned()),
    ];
    start("payment-gateway", &settings)
}

fn start_publisher() -> Program {
    let settings = [
        ("BREW__KAFKA__BROKERS", brokers()),
        ("BREW__SOURCES__ORDERS__URL", database(ORDERS).url),
        ("BREW__SOURCES__INVENTORY__URL", database(INVENTORY).url),
        ("BREW__SOURCES__PAYMENTS__URL", database(PAYMENTS).url),
        ("BREW__UPKEEP__RETENTION_HOURS", "0".to_owned()),
    ];
    start("outbox-publisher", &settings)
}

/// Starts a service with the settings file of the baseline.
fn start(name: &'static str, overrides: &[(&str, String)]) -> Program {
    let file = fixture_path(BASELINE, &format!("settings/{name}.toml"));
    let overrides = Vec::from_iter(overrides.iter().map(|(key, value)| (*key, value.as_str())));
    Program::start(name, &["--config", file.as_str()], &overrides)
}
