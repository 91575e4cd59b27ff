//! A publisher does not write to a topic whose partition count differs from the count in `kafka.topic_partitions`.

use crate::common::Stage;

#[tokio::test]
async fn publisher_sends_nothing_to_a_topic_whose_partition_count_differs_from_the_settings() {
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
