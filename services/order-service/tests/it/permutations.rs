//! Delivers an order's stock and payment events in every possible sequence, with each event sent twice. The test uses a
//! real Kafka and Postgres. The order's final status must not depend on the sequence.

use std::collections::BTreeMap;

use events::OrderId;

use crate::{
    consumer_fixture::{ConsumingShop, answer},
    fixture::order,
};

/// Each scenario lists the stock and payment events of one order, and its final status.
const SCENARIOS: [(&[&str], &str); 4] = [
    (&["stock.reserved", "payment.authorized", "stock.committed", "payment.captured"], "completed"),
    (&["stock.rejected", "payment.authorized", "payment.voided"], "cancelled"),
    (&["stock.reserved", "payment.declined", "stock.released"], "cancelled"),
    (&["stock.reserved", "payment.authorized", "stock.committed", "payment.capture_failed"], "cancelled"),
];

/// Returns all permutations of `items`.
fn permutations<'a>(items: &[&'a str]) -> Vec<Vec<&'a str>> {
    if items.is_empty() {
        return vec![vec![]];
    }
    let first = |position: usize| {
        let mut rest = items.to_vec();
        let one = rest.remove(position);
        permutations(&rest).into_iter().map(move |rest| [vec![one], rest].concat())
    };
    (0..items.len()).flat_map(first).collect()
}

#[tokio::test]
async fn order_reaches_the_same_final_status_for_every_permutation_of_duplicated_events() {
    let mut shop = ConsumingShop::open().await;
    let (mut events, mut expected, mut number) = (Vec::new(), BTreeMap::new(), 0_u128);
    for (scenario, status) in SCENARIOS {
        for messages in permutations(scenario) {
            let placed = shop.client.place_order(order(&[("latte", 1)])).await.unwrap().into_inner();
            let id: OrderId = placed.order.unwrap().order_id.parse().unwrap();
            expected.insert(id.0, (status, messages.clone()));
            let numbered: Vec<_> = messages
                .iter()
                .map(|message| {
                    number += 1;
                    (number, answer(id, message))
                })
                .collect();
            // Each event is sent twice. The duplicate follows either immediately or after the order's other events.
            let (now, later) = numbered.split_at(numbered.len() / 2);
            events.extend(now.iter().flat_map(|one| [one.clone(), one.clone()]));
            events.extend(later.iter().cloned());
            events.extend(later.iter().rev().cloned());
        }
    }
    assert_eq!(expected.len(), 24 + 6 + 6 + 24);
    shop.send(&events).await;
    testkit::until("every event to be applied", async || {
        let applied = shop.database.number("select count(*) from processed_outbox_ids").await;
        (applied == i64::try_from(number).unwrap()).then_some(())
    })
    .await;

    let client = shop.database.client().await;
    let rows = client.query("select id, status from orders", &[]).await.unwrap();
    for row in &rows {
        let (status, messages) = &expected[&row.get::<_, i64>(0)];
        assert_eq!(row.get::<_, &str>(1), *status, "after {messages:?}");
    }
    // Check that no order has two outbox events of the same type. A second event would show that a duplicate was
    // applied. The number of inbox rows would not reveal that.
    let twice =
        "select count(*) from (select from outbox group by aggregate_id, event_type having count(*) > 1) t";
    assert_eq!(shop.database.number(twice).await, 0);
    let finals = "select count(*) from outbox where event_type in ('order.completed', 'order.cancelled')";
    assert_eq!(shop.database.number(finals).await, 60);
    let steps = "select count(*) from order_history";
    let appended = "select count(*) from outbox where event_type <> 'order.created'";
    assert_eq!(shop.database.number(steps).await, shop.database.number(appended).await);
    shop.close().await;
}
