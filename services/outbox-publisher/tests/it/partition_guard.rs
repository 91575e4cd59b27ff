//! A publisher does not write to a topic whose partition count differs from the declared one.

use crate::common::Stage;

#[tokio::test]
async fn a_users_topic_is_published_only_with_its_declared_partition_count() {
    for stage in [Stage::polling(testkit::kafka()).await, Stage::cdc(testkit::kafka()).await] {
        stage.append(10, 5).await;
        let declared = |partitions: usize| format!("brew.orders.v1=6, {}={partitions}", stage.topic);
        let (wrong, right) = (declared(3), declared(stage.kafka.partitions));
        let wrong = [("BREW__KAFKA__TOPIC_PARTITIONS", wrong.as_str())];
        assert!(stage.doctor(&wrong).await.unwrap_err().contains("6 partitions instead of 3"));
        drop(stage.publisher_that_reports("expected 3", &wrong).await);
        assert_eq!(stage.pending().await, 10);

        stage.drain_with(&[("BREW__KAFKA__TOPIC_PARTITIONS", &right)]).await;
        stage.assert_delivered().await;
        let invalid = stage.doctor(&[("BREW__KAFKA__TOPIC_PARTITIONS", "cups=none")]).await.unwrap_err();
        assert!(invalid.contains("kafka.topic_partitions"), "{invalid}");
    }
}
