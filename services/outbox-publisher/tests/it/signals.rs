//! What a publisher reports about stalls.

use testkit::{Service, asked, free_address, until};

use crate::PROGRAM;

#[tokio::test]
async fn records_carry_their_creation_time_and_failures_name_their_topic() {
    let (kafka, admin) = (testkit::kafka(), free_address());
    let topic = testkit::topic(&kafka, None).await;
    let database = testkit::database(outbox::migrations("shop")).await;
    let rows = format!(
        "insert into outbox (aggregate_id, topic, payload, created_at)
         values ('a', '{topic}', '{{}}', '2026-01-02 04:04:05.678+01'), ('b', 'missing', '{{}}', now())"
    );
    database.client().await.batch_execute(&rows).await.unwrap();
    let settings = [
        ("BREW__SOURCES__SHOP__URL", database.url.as_str()),
        ("BREW__KAFKA__BROKERS", &kafka.brokers),
        ("BREW__ADMIN__ADDRESS", &admin),
    ];
    let _publisher = Service::start(PROGRAM, &[], &settings);

    let record = until("the record", async || testkit::read(&topic).await.pop()).await;
    assert_eq!(record.header("outbox-created-at"), Some("2026-01-02T03:04:05.678Z"));
    for series in [
        r#"brew_relay_record_failures_total{reason="unknown_topic",source="shop",topic="missing"} "#,
        r#"brew_notify_queue_usage_ratio{source="shop"} 0"#,
    ] {
        until(series, async || asked(&admin, "/metrics").await.filter(|all| all.contains(series))).await;
    }
}
