//! Tests of the setting `relay.cloudevents`, which adds CloudEvents headers to each record. `make test-consumers` also
//! reads such a record with the CloudEvents SDK.

use crate::common::Stage;

/// Also checks that the headers are absent by default.
#[tokio::test]
async fn cloudevents_setting_adds_the_cloudevents_headers_in_every_mode() {
    let kafka = testkit::kafka;
    for stage in
        [Stage::polling(kafka()).await, Stage::cdc(kafka()).await, Stage::exactly_once(kafka()).await]
    {
        stage.append(1, 1).await;
        stage.drain().await;
        // A CDC publisher reads the first of these two rows from the table, and the second from the WAL.
        let publisher = stage.publisher(&[("BREW__RELAY__CLOUDEVENTS", "true")]);
        for headers in ["{}", r#"{"ce_source": "/own"}"#] {
            let append =
                format!("select outbox_append('order-0', '{}', '1', 'made', '{headers}')", stage.topic);
            stage.database.execute(&append).await;
            stage.until_published().await;
        }
        stage.finish([publisher]).await;

        let [plain, first, second] = testkit::read(&stage.topic).await.try_into().unwrap();
        assert!(plain.headers.iter().all(|header| !header.name.starts_with("ce_")));
        assert_eq!(
            (first.header("ce_source"), second.header("ce_source")),
            (first.header("outbox-source"), Some("/own"))
        );
        for record in [first, second] {
            let attributes = ["ce_id", "ce_type", "ce_subject", "ce_time"].map(|name| record.header(name));
            assert_eq!(
                attributes,
                ["event-id", "event-type", "aggregate-id", "outbox-created-at"]
                    .map(|name| record.header(name))
            );
            assert_eq!(record.header("ce_specversion"), Some("1.0"));
            assert_eq!(record.headers.iter().filter(|header| header.name.starts_with("ce_")).count(), 6);
        }
    }
}
