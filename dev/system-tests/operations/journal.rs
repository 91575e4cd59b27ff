//! Tests how the soak test detects lost orders. `brewctl storm --journal` writes each accepted order to a file.
//! `brewctl verify --acknowledged` then checks that every order in that file is still in the database.

use serde_json::Value;

use crate::shop::{ORDERS, Shop};

#[tokio::test]
async fn verify_reports_an_order_that_the_shop_accepted_but_no_longer_has() {
    let (shop, folder) = (Shop::open().await, tempfile::tempdir().unwrap());
    shop.customers.place("latte", "tok_good").await;
    let (journal, address) = (folder.path().join("journal"), &shop.addresses[ORDERS]);
    let path = journal.display();
    shop.brew(&format!("storm --order-service http://{address} --rate 10 --duration 1s --journal {path}"))
        .await;
    let lines = std::fs::read_to_string(&journal).unwrap();
    assert_eq!(lines.lines().count() as i64 + 1, shop.count(ORDERS, "orders").await);
    let verify = format!("verify --acknowledged {path} --wait 60s --json");
    shop.brew(&verify).await;

    // Simulate two orders that were lost in a failover, by adding them to the file. order-999 does not exist in the
    // database. order-1 exists with a different idempotency key, as if a later order had reused the lost order's id.
    let lost = ["order-1", "order-999"]
        .map(|id| format!(r#"{{"order_id": "{id}", "idempotency_key": "a-lost-key", "waited_ms": 1}}"#));
    std::fs::write(&journal, lines + &lost.join("\n")).unwrap();
    let report = shop.try_brew(&verify).await;
    assert_eq!(report.status.code(), Some(1));
    let findings: Vec<Value> = serde_json::from_slice(&report.stdout).unwrap();
    let mut broken: Vec<_> =
        findings.iter().flat_map(|finding| finding["broken"].as_array().unwrap()).collect();
    broken.sort_by_key(|id| id.as_str());
    assert_eq!(broken, ["order-1", "order-999"]);
}
