//! Tests in which several publisher replicas share an outbox. In one test, the number of replicas changes. In the
//! other, one aggregate has most of the events.

use crate::{
    common::{Stage, terminate},
    support::{rounds, seeded_rng},
};

/// Scales between one and eight publishers under load. Each publisher that is removed gets SIGTERM, as in Kubernetes,
/// and finishes its batch.
#[tokio::test]
async fn no_duplicates_are_sent_while_the_number_of_publisher_replicas_changes() {
    let mut rng = seeded_rng("scale storm");
    for _ in 0..rounds() {
        let stage = Stage::polling(testkit::kafka()).await;
        let mut publishers = Vec::new();
        for replicas in [1, 8, 1, 4, 8, 1] {
            while publishers.len() < replicas {
                publishers.push(stage.publisher(&[]));
            }
            while publishers.len() > replicas {
                let one = publishers.swap_remove(rng.usize(..publishers.len()));
                terminate(one).await;
            }
            stage.append(2000, 100).await;
            let left = i64::from(rng.u32(0..1500));
            testkit::until("progress", async || (stage.pending().await <= left).then_some(())).await;
        }
        let history = stage.finish(publishers).await;
        assert_eq!((history.ids.len(), history.repeats), (12_000, 0));
    }
}

/// One aggregate has the first 20,000 events. They are followed by 3,000 events of 1,000 other aggregates. Events in
/// other shards must not wait for the backlog. Events in the backlog's own shard do wait, because a shard's rows are
/// sent in id order.
#[tokio::test]
async fn a_large_backlog_in_one_aggregate_does_not_block_the_other_shards() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(20_000, 1).await;
    let others = format!(
        "insert into outbox (aggregate_id, topic, payload)
         select 'other-' || n % 1000, '{}', '{{}}' from generate_series(1, 3000) n",
        stage.topic
    );
    stage.database.client().await.batch_execute(&others).await.unwrap();
    let publishers = [stage.publisher(&[]), stage.publisher(&[])];
    let waiting = "select count(*) from outbox where published_at is null
                      and shard <> (select shard from outbox where aggregate_id = 'order-0' limit 1)";
    testkit::until("the other aggregates", async || (stage.number(waiting).await == 0).then_some(())).await;
    let left = stage.pending().await;
    assert!(left > 10_000, "the other aggregates waited for the hot one: {left} rows are pending");
    assert_eq!(stage.finish(publishers).await.repeats, 0);
}
