//! A row that Postgres cannot read or that Kafka rejects is parked, and blocks only its own aggregate.

use crate::common::{Stage, terminate};

/// An SQL expression for text that Postgres cannot convert to UTF-8. The byte 0x81 alone is invalid in UTF-8, and
/// is unassigned in WIN1252.
const BAD_TEXT: &str = "convert_from('\\x81', getdatabaseencoding())";

#[tokio::test]
async fn publisher_parks_a_row_that_postgres_cannot_convert_to_utf8() {
    for (encoding, cdc) in [("sql_ascii", false), ("win1252", false), ("sql_ascii", true)] {
        let mut stage = Stage::polling(testkit::kafka()).await;
        stage.database = testkit::database_encoded(encoding, outbox::migrations("shop")).await;
        let publisher = stage.publisher(&[]);
        if cdc {
            testkit::stream(&stage.database).await;
            stage.until_streaming().await;
        }
        let rows = format!(
            "insert into outbox (aggregate_id, topic, payload)
             select aggregate, '{}', to_jsonb(text)
               from (values ('a', 'é'), ('a', {BAD_TEXT}), ('a', 'held'), ('a', {BAD_TEXT}), ({BAD_TEXT}, 'key'),
                            ('b', 'sent')) rows (aggregate, text)",
            stage.topic
        );
        stage.database.execute(&rows).await;
        let (mut client, decider) =
            (stage.database.client().await, database::Decider { who: "a test", why: "bad" });
        let wait_for = async |states: &str| {
            let sql = format!(
                "select count(*) from (
                     select string_agg(case when published_at is not null then 'sent' when held then 'held'
                                            when parked_at is not null then 'parked' else '-' end, ' ' order by id)
                       from outbox) found (states) where states = '{states}'"
            );
            testkit::until(states, async || (stage.number(&sql).await == 1).then_some(())).await;
        };
        wait_for("sent parked held held parked sent").await;
        let parked = outbox::admin::parked(&client, 0, 10).await.unwrap();
        assert!(parked.len() == 2 && parked.iter().all(|row| row.reason.contains("0x81")), "{parked:?}");
        assert!(stage.doctor(&[]).await.unwrap_err().contains("0x81"));

        for (action, id) in [(outbox::admin::Action::Redrive, 2), (outbox::admin::Action::Redrive, 5)] {
            outbox::admin::decide(&mut client, action, id, decider, false).await.unwrap();
        }
        wait_for("sent parked held held parked sent").await;
        for id in [2, 5] {
            outbox::admin::decide(&mut client, outbox::admin::Action::Discard, id, decider, false)
                .await
                .unwrap();
        }
        wait_for("sent - sent parked - sent").await;
        terminate(publisher).await;
        let records = testkit::read(&stage.topic).await;
        assert!(records.iter().any(|record| record.payload == "\"é\"".as_bytes()), "{encoding}");
    }
}

#[tokio::test]
async fn a_row_with_damaged_toast_data_is_parked() {
    let stage = Stage::polling(testkit::kafka()).await;
    stage.append(5, 5).await;
    let damage = format!(
        "select outbox_append('large', '{}', to_jsonb(string_agg(md5(n::text), ''))) from generate_series(1, 900) n;
         set allow_system_table_mods = on;
         do $$ declare toast regclass := (
                   select reltoastrelid from pg_class where oid = (select max(tableoid) from outbox));
               begin
                   update pg_class set relkind = 'r' where oid = toast;
                   execute format('delete from %s where chunk_seq = 3', toast);
                   update pg_class set relkind = 't' where oid = toast;
               end $$",
        stage.topic
    );
    stage.database.execute(&damage).await;
    stage.append(5, 5).await;
    let _publisher = stage.publisher(&[]);
    testkit::until("the other rows", async || (stage.pending().await == 1).then_some(())).await;
    let parked = outbox::admin::parked(&stage.database.client().await, 0, 10).await.unwrap();
    assert!(parked[0].outbox_id == 6 && parked[0].reason.contains("chunk"), "{parked:?}");
}

/// Two aggregates each have an oversized record between valid ones. In every mode, the earlier records are sent, the
/// oversized ones are parked, and the later ones wait. With exactly-once delivery, the first attempt sends valid and
/// oversized records in the same Kafka transaction. That transaction fails, so the valid records must be sent again.
#[tokio::test]
async fn row_that_kafka_rejects_is_parked_after_the_earlier_rows_of_its_aggregate_are_sent() {
    let kafka = testkit::kafka();
    let small_limit = messaging::KafkaOptions { max_message_bytes: 5_000, ..kafka.clone() };
    let stages = [
        Stage::exactly_once(kafka.clone()).await,
        Stage::polling(kafka.clone()).await,
        Stage::cdc(kafka).await,
    ];
    for mut stage in stages {
        stage.topic = testkit::topic(&small_limit, None).await;
        stage.append(40, 4).await;
        let large = format!(
            "insert into outbox (aggregate_id, topic, payload) select name, '{}',
                 to_jsonb(string_agg(md5(n::text), '')) from generate_series(1, 1000) n,
                 (values ('order-1'), ('order-2')) two (name) group by name order by name",
            stage.topic
        );
        stage.database.client().await.batch_execute(&large).await.unwrap();
        stage.append(40, 4).await;
        stage.drain().await;
        let parked = "select count(*) from outbox where parked_at is not null and id in (41, 42)";
        assert_eq!(stage.number(parked).await, 2, "{} {}", stage.delivery, stage.cdc);
        assert_eq!(stage.pending().await, 22);
        let before = "select count(*) from outbox where id < 41 and published_at is null";
        assert_eq!(stage.number(before).await, 0);
        let records =
            messaging::reader::read_all(&stage.kafka, &stage.topic, std::time::Duration::from_secs(60));
        let history = testkit::history(&records.await.unwrap());
        assert_eq!((history.ids.len(), history.out_of_order().len()), (60, 0));
    }
}
