//! Tests of two settings that help a publisher take over another relay's topics: the choice of partitioner, and
//! automatic topic creation.

use messaging::Partitioner;

use crate::common::Stage;

async fn every_mode() -> [Stage; 3] {
    let kafka = testkit::kafka;
    [Stage::polling(kafka()).await, Stage::cdc(kafka()).await, Stage::exactly_once(kafka()).await]
}

#[tokio::test]
async fn publisher_can_use_the_default_librdkafka_partitioner_in_every_mode() {
    for stage in every_mode().await {
        let publisher = stage.publisher(&[("BREW__KAFKA__CLIENT__PARTITIONER", "consistent_random")]);
        stage.append(300, 300).await;
        assert_eq!(stage.finish([publisher]).await.ids.len(), 300);
        for record in testkit::read(&stage.topic).await {
            assert_eq!(record.partition as usize, Partitioner::Crc32.partition_of(&record.key, 6));
        }
    }
}

#[tokio::test]
async fn publisher_creates_a_missing_topic_in_every_mode_if_the_setting_allows_it() {
    let allowed = [("BREW__KAFKA__CLIENT__ALLOW_AUTO_CREATE_TOPICS", "true")];
    for mut stage in every_mode().await {
        stage.topic += ".new";
        stage.append(20, 3).await;
        assert!(stage.doctor(&[]).await.unwrap_err().contains("does not exist"));
        assert!(stage.doctor(&allowed).await.unwrap().contains("does not exist yet"));
        assert_eq!(stage.finish([stage.publisher(&allowed)]).await.ids.len(), 20);
    }
}
