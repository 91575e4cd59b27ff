//! The restore check replays a moved key's events in order.

use std::slice::from_ref;

use events::header;
use messaging::{KafkaOptions, Record, admin, group::Group};

use crate::fixture::{CONSUMER, Inventory, Order, order};

/// Each order has one reply, so the outbox shows the order of the replay.
#[tokio::test]
async fn restore_check_replays_an_added_partition_after_its_predecessors() {
    let kafka = KafkaOptions { partitions: 1, ..testkit::kafka() };
    let database = testkit::database(inventory_service::migrations()).await;
    let inventory = Inventory { database, topic: testkit::topic(&kafka, Some(CONSUMER)).await };
    let send = async |partition, orders: &[Order]| {
        let records =
            orders.iter().map(|one| Record { partition: Some(partition), ..one.record(&inventory.topic) });
        testkit::send(&kafka, records.collect()).await;
    };

    // This run stores a checkpoint, which knows only the first partition.
    assert_eq!(inventory.consume("a").await, (0, 0, 0));
    send(0, &Vec::from_iter((1..=600).map(|n| order(n, &[("latte", 1)])))).await;
    admin::add_partitions(&kafka, &inventory.topic, 2).await.unwrap();
    send(1, &[order(601, &[("latte", 1)]).with(header::AFTER, ";2;0:600")]).await;
    send(0, &[order(602, &[("latte", 1)]).with(header::AFTER, ";3;1:1")]).await;

    // The group has passed all records, and the database is as it was at the checkpoint.
    let group = Group::new(&kafka, &inventory.settings("a").consumer.group).unwrap();
    testkit::commit(&group, group.ends(from_ref(&inventory.topic)).await.unwrap(), "").await;
    inventory.database.execute("update restore_check set incarnation = null").await;
    assert_eq!(inventory.consume("a").await, (0, 0, 0));

    assert_eq!(inventory.effects().await.2, 602);
    let misplaced = "select count(*)
                       from (select substring(aggregate_id from '[0-9]+')::bigint as number,
                                    row_number() over (order by id) from outbox) replies
                      where number > 600 and number <> row_number";
    assert_eq!(inventory.database.number(misplaced).await, 0);
}
