//! An order reserves stock either for all of its lines or for none of them. Stock never falls below zero. Each order
//! results in a stock event that continues the order's trace.

use crate::fixture::{Inventory, order};

#[tokio::test]
async fn order_reserves_none_of_its_lines_if_one_sku_is_short_of_stock() {
    let inventory = Inventory::new().await;
    let before = inventory.available("latte").await;
    let orders: Vec<_> = (1..=10).map(|n| order(n, &[("latte", 1), ("panettone", 2)])).collect();
    inventory.send(&orders).await;
    assert_eq!(inventory.consume("a").await, (10, 0, 0));
    // Five panettoni are in stock, which is enough for two orders of two each.
    assert_eq!(inventory.available("panettone").await, 1);
    assert_eq!(inventory.available("latte").await, before - 2);
    assert_eq!(inventory.effects().await, (10, 2, 10));
    let lines = "select sum(quantity) from reservation_lines where sku = 'panettone'";
    assert_eq!(inventory.database.number(lines).await, 4);
}

#[tokio::test]
async fn each_order_results_in_a_stock_event_in_the_same_trace() {
    let inventory = Inventory::new().await;
    inventory
        .send(&[order(1, &[("latte", 1)]), order(2, &[("panettone", 6)]), order(3, &[("tea", 1)])])
        .await;
    inventory.consume("a").await;
    let answers = inventory
        .database
        .client()
        .await
        .query(
            "select event_type, topic, source, headers->>'traceparent', payload->>'order_id'
               from outbox order by aggregate_id",
            &[],
        )
        .await
        .unwrap();
    let answers: Vec<Vec<&str>> =
        answers.iter().map(|row| (0..5).map(|column| row.get(column)).collect()).collect();
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let answer = |what, order| vec![what, "brew.inventory.v1", "inventory-service", trace, order];
    assert_eq!(
        answers,
        [
            answer("stock.reserved", "order-1"),
            answer("stock.rejected", "order-2"),
            answer("stock.rejected", "order-3"),
        ]
    );
}
