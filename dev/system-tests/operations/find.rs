//! `brewctl outbox find` and `brewctl audit`.

use serde_json::{Value, json};
use testkit::until;

use crate::shop::Shop;

/// The event can be looked up by aggregate id, by event id or by outbox id.
#[tokio::test]
async fn outbox_find_shows_an_event_and_its_duplicates() {
    let shop = Shop::open().await;
    let run = async |command: &str| {
        serde_json::from_slice::<Value>(&shop.try_brew(&format!("{command} --json")).await.stdout).unwrap()
    };
    let find = async |id: &str| run(&format!("outbox find {id}")).await["events"][0].take();

    shop.brew("outbox pause --by operator --why upgrade").await;
    let order = shop.customers.place("latte", "tok_good").await;
    let waiting = find(&order).await;
    assert_eq!(waiting["waits_because"], "The outbox was paused by operator: upgrade");
    assert_eq!(waiting["records"], json!([]));
    assert_eq!(waiting["verdicts"][0]["outcome"], "not applied");

    shop.brew("outbox resume").await;
    shop.assert_all_complete(1).await;
    shop.brew(&format!("outbox republish --aggregate {order} --why duplicate")).await;
    until("the duplicate", async || find(&order).await["records"].get(1).cloned()).await;
    let event_id = waiting["event_id"].as_str().unwrap();
    for id in [event_id, &format!("{} --depth 1", waiting["outbox_id"])] {
        let event = find(id).await;
        assert_eq!(event["event_id"], event_id);
        assert_eq!(event["records"].as_array().unwrap().len(), 2);
        let applied_at = event["verdicts"][1]["applied_at"].as_str().unwrap();
        assert_eq!(
            event["verdicts"][1],
            json!({"consumer": "payment-service", "outcome": "applied", "reason": null, "applied_at": applied_at})
        );
    }
    let shallow = run(&format!("outbox find {event_id} --depth 1")).await;
    assert_eq!(shallow["events"], json!([]));
    assert!(shallow["searched"][0].as_str().unwrap().starts_with("order-service: ids "));

    let trail = run("audit").await;
    assert_eq!(
        [&trail[0]["action"], &trail[2]["by"], &trail[2]["why"]],
        ["republish", "operator", "upgrade"]
    );
}
