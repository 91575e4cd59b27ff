//! Tests of binary payloads and tombstones with polling, CDC and exactly-once delivery. `make test-writers` also reads
//! such records with a Python Kafka client.

use events::header;

use crate::common::Stage;

/// Also checks that binary payloads are rejected until an operator enables them.
#[tokio::test]
async fn binary_payloads_reach_kafka_unchanged_in_every_mode() {
    let kafka = testkit::kafka;
    for stage in
        [Stage::polling(kafka()).await, Stage::cdc(kafka()).await, Stage::exactly_once(kafka()).await]
    {
        let mut client = stage.database.client().await;
        let append = format!("select outbox_append_bytes('a', '{}', $1, 'application/avro')", stage.topic);
        let refused = client.execute(&append, &[&vec![1_u8]]).await.unwrap_err();
        assert!(refused.as_db_error().unwrap().hint().unwrap().contains("enable-binary"));
        outbox::admin::enable_binary(&mut client, database::Decider { who: "a test", why: "upgraded" })
            .await
            .unwrap();
        let refused = client.execute(&append, &[&vec![1_u8; 700_001]]).await.unwrap_err();
        assert!(refused.as_db_error().unwrap().message().contains("at most 700000 bytes"));

        // Publish one row first, so that a publisher in CDC mode reads the following rows from the WAL instead of the
        // table.
        let publisher = stage.publisher(&[]);
        stage.append(1, 1).await;
        stage.until_published().await;
        let largest = std::iter::repeat_with(|| fastrand::u8(..)).take(700_000).collect();
        let payloads: [Option<Vec<u8>>; 4] = [Some((0..=255).collect()), Some(vec![]), Some(largest), None];
        for payload in &payloads {
            client.execute(&append, &[payload]).await.unwrap();
        }
        stage.finish([publisher]).await;

        let mut records = testkit::read(&stage.topic).await;
        records.retain(|record| record.header(header::CONTENT_TYPE) == Some("application/avro"));
        let values = records
            .into_iter()
            .map(|record| record.header(header::TOMBSTONE).is_none().then_some(record.payload));
        assert!(values.eq(payloads), "{}, cdc: {}", stage.delivery, stage.cdc);
    }
}
